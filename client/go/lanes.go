// Request ids. A lane is a series of writes, one at a time, of which a shard keeps only the last id.

package godwit

import (
	"context"
	"strconv"
	"sync"
	"sync/atomic"
)

// Most short programs never ask whether the cluster has lanes, and the others do again until it has.
const writesPerQuestion = 256

type lane struct {
	name   string
	number uint64
}

type lanes struct {
	mutex       sync.Mutex
	idle        []lane
	plainWrites atomic.Uint64
}

// withRequestID runs write with a new id. A failure ends its lane.
func withRequestID[Response any](ctx context.Context, t *transport, write func(id string) (Response, error)) (Response, error) {
	if _, known := t.features.Load("lanes"); !known {
		if t.lanes.plainWrites.Add(1)%writesPerQuestion == 0 {
			go t.require(context.WithoutCancel(ctx), "lanes")
		}
		return write(newRequestID())
	}
	own := t.lanes.take()
	// The last part tells apart processes that were restored from one image.
	response, err := write("godwit-lane/" + own.name + "/" + strconv.FormatUint(own.number, 10) + "/" + newRequestID())
	if err == nil {
		t.lanes.mutex.Lock()
		defer t.lanes.mutex.Unlock()
		t.lanes.idle = append(t.lanes.idle, lane{own.name, own.number + 1})
	}
	return response, err
}

func (l *lanes) take() lane {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if len(l.idle) == 0 {
		return lane{name: newRequestID()}
	}
	last := l.idle[len(l.idle)-1]
	l.idle = l.idle[:len(l.idle)-1]
	return last
}
