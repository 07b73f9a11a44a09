// Request ids. A lane is a series of writes, one at a time, of which a shard keeps only the last id.

package godwit

import (
	"strconv"
	"sync"
)

type lane struct {
	name   string
	number uint64
}

type lanes struct {
	mutex sync.Mutex
	idle  []lane
}

// withRequestID runs write with a new id. A failure ends its lane.
func withRequestID[Response any](t *transport, write func(id string) (Response, error)) (Response, error) {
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
