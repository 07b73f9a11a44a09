package godwit

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

func TestWritesInALaneApplyOnceThoughRepliesAreLost(t *testing.T) {
	defer failOnPanic(t)
	var seen, names sync.Map
	var lost, lanes atomic.Int32
	lossy := connect(patience, serve(t, func(w http.ResponseWriter, r *http.Request) {
		var request struct{ RequestID string }
		sent, _ := io.ReadAll(r.Body)
		json.Unmarshal(sent, &request)
		r.Body = io.NopCloser(bytes.NewReader(sent))
		parts := strings.Split(request.RequestID, "/")
		if _, repeated := seen.LoadOrStore(request.RequestID, true); repeated || len(parts) == 1 {
			forward.ServeHTTP(w, r)
			return
		}
		if _, known := names.LoadOrStore(parts[1], true); !known {
			lanes.Add(1)
		}
		lost.Add(1)
		forward.ServeHTTP(httptest.NewRecorder(), r)
		panic(http.ErrAbortHandler)
	}))
	for sum := int64(1); lost.Load() < 10 && sum < 5000; sum++ {
		equal(t, must(lossy.Add(ctx, "lanes", 1)), sum)
	}
	equal(t, lanes.Load(), 1)
}
