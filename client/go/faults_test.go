// Retries, failover and broken streams, against proxies and fake hosts.

package godwit

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"sync/atomic"
	"testing"
	"time"
)

// fake is a host. An empty answer is silence.
func fake(t *testing.T, answer func(method string, request map[string]any) (status int, body string)) string {
	return serve(t, func(w http.ResponseWriter, r *http.Request) {
		var request map[string]any
		sent, _ := io.ReadAll(r.Body)
		json.Unmarshal(sent, &request)
		status, body := answer(path.Base(r.URL.Path), request)
		if body == "" {
			<-r.Context().Done()
			return
		}
		w.WriteHeader(status)
		io.WriteString(w, body)
	})
}

func refusal(reason Reason, retry string) (int, string) {
	return 503, fmt.Sprintf(`{"error": {"message": "no", "reason": %q, "retry": %q, "maybeApplied": false}}`, string(reason), retry)
}

func TestLostRepliesApplyOnce(t *testing.T) {
	defer failOnPanic(t)
	var calls atomic.Int32
	lossy := connect(patience, serve(t, func(w http.ResponseWriter, r *http.Request) {
		if calls.Add(1)%2 == 1 {
			forward.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		}
		forward.ServeHTTP(w, r)
	}))
	equal(t, must(lossy.Add(ctx, "once", 1)), 1)
	check(lossy.Transact(ctx, func(tx *Tx) error { tx.Add("once", must(tx.Int("once"))); return nil }))
	equal(t, must(db.Int(ctx, "once")), 2)
	check(lossy.WithLock(ctx, "once/lock", func(context.Context, Lock) error { return nil }, LockWait(0)))
}

func TestUnknownOutcomes(t *testing.T) {
	defer failOnPanic(t)
	var calls atomic.Int32
	client := connect(patience, fake(t, func(string, map[string]any) (int, string) {
		if calls.Add(1)%2 == 1 {
			return 502, "Bad Gateway"
		}
		return refusal(ErrNoSpace, "no")
	}))
	fails(t, client.Put(ctx, "k", nil), ErrNoSpace, ErrMaybeApplied)
	fails(t, errorOf(client.Get(ctx, "k")), ErrNoSpace)
	fails(t, client.Transact(ctx, func(tx *Tx) error { tx.Delete("k"); return nil }), ErrNoSpace, ErrMaybeApplied)

	err := unanswered(t, func(silent string) error { return connect(300*time.Millisecond, silent).Put(ctx, "k", nil) })
	fails(t, err, ErrUnavailable, ErrMaybeApplied)
	err = unanswered(t, func(silent string) error {
		short, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
		defer cancel()
		return connect(patience, silent).Put(short, "k", nil)
	})
	fails(t, err, context.DeadlineExceeded, ErrMaybeApplied)
	expired, cancel := context.WithTimeout(ctx, 0)
	defer cancel()
	silent := fake(t, func(string, map[string]any) (int, string) { return 0, "" })
	fails(t, connect(patience, silent).Put(expired, "k", nil), context.DeadlineExceeded)
}

// unanswered returns the error of a call that has reached a silent host. A short timeout can pass before that.
func unanswered(t *testing.T, call func(silent string) error) (err error) {
	eventually(t, func() bool {
		var reached atomic.Bool
		err = call(fake(t, func(string, map[string]any) (int, string) {
			reached.Store(true)
			return 0, ""
		}))
		return reached.Load()
	})
	return err
}

func TestRefusedConnectionKeepsAnUnknownOutcome(t *testing.T) {
	defer failOnPanic(t)
	var host *httptest.Server
	host = httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		host.Listener.Close()
		panic(http.ErrAbortHandler)
	}))
	host.Start()
	defer host.Close()
	client := connect(3*time.Second, host.Listener.Addr().String())
	fails(t, client.Put(ctx, "k", nil), ErrUnavailable, ErrMaybeApplied)
	fails(t, client.Put(ctx, "k", nil), ErrUnavailable)
}

func TestFailoverAndReturn(t *testing.T) {
	defer failOnPanic(t)
	var ready atomic.Bool
	near := fake(t, func(string, map[string]any) (int, string) {
		if !ready.Load() {
			return refusal("NOT_READY", "elsewhere")
		}
		return 200, `{"value": "1"}`
	})
	far := fake(t, func(string, map[string]any) (int, string) { return 200, `{"value": "2"}` })
	client := connect(patience, near, far)
	equal(t, must(client.Add(ctx, "k", 1)), 2)
	ready.Store(true)
	eventually(t, func() bool { return must(client.Add(ctx, "k", 1)) == 1 })

	// Calls leave a silent host although each context ends within the first attempt.
	client = connect(patience, fake(t, func(string, map[string]any) (int, string) { return 0, "" }), far)
	eventually(t, func() bool {
		short, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
		defer cancel()
		return errorOf(client.Add(short, "k", 1)) == nil
	})
}

func TestHeaders(t *testing.T) {
	defer failOnPanic(t)
	headers := make(chan http.Header, 8)
	host := serve(t, func(w http.ResponseWriter, r *http.Request) {
		headers <- r.Header
		io.WriteString(w, `{}`)
	})
	client := must(Connect([]string{host}, WithOrigin("eu")))
	check(client.ForUser("é x").Put(ctx, "k", nil))
	equal(t, (<-headers).Get("godwit-user"), "%C3%A9%20x")
	check(client.Put(ctx, "k", nil))
	header := <-headers
	equal(t, []string{header.Get("godwit-origin"), header.Get("godwit-user")}, []string{"eu", ""})
}

func TestScanPages(t *testing.T) {
	defer failOnPanic(t)
	client := connect(patience, fake(t, func(_ string, request map[string]any) (int, string) {
		return 200, map[string]string{
			"<nil> 2": `{"pairs": [{"key": "Yw=="}], "next": "Yw=="}`,
			"Yw== 1":  `{"pairs": [], "next": "Yg=="}`,
			"Yg== 1":  `{"pairs": [{"key": "YQ=="}], "next": "YQ=="}`,
		}[fmt.Sprint(request["end"], " ", request["limit"])]
	}))
	equal(t, texts(must(Collect(client.Scan(ctx, Range{Limit: 2, Reverse: true})))), []string{"c=", "a="})
}

func TestTicketsAndPendingReads(t *testing.T) {
	defer failOnPanic(t)
	reading, release := make(chan bool), make(chan bool)
	client := connect(patience, fake(t, func(method string, request map[string]any) (int, string) {
		switch fmt.Sprint(method, " ", request["ticket"]) {
		case "Commit <nil>":
			return 200, `{"committed": false, "ticket": "place"}`
		case "Read place":
			return 200, `{"ticket": "turn"}`
		case "Commit turn":
			return 200, `{"committed": true}`
		}
		reading <- true
		<-release
		return 200, `{"results": [{}]}`
	}))
	runs := 0
	check(client.Transact(ctx, func(tx *Tx) error { runs++; tx.Delete("k"); return nil }))
	equal(t, runs, 2)

	var late chan error
	err := client.Transact(ctx, func(tx *Tx) error {
		late = spawn(func() error { return errorOf(tx.Get("k")) })
		<-reading
		return nil
	})
	close(release)
	fails(t, err, ErrUsage)
	fails(t, <-late, ErrUsage)
}

func TestStreamResumesAfterWholeBatches(t *testing.T) {
	defer failOnPanic(t)
	const a, b = `"events": [{"pair": {"key": "YQ=="}}]`, `"events": [{"pair": {"key": "Yg=="}}]`
	_, compacted := refusal(ErrCompacted, "no")
	script, tokens := []string{
		`{"resumeToken": "t1"} {"fragment": true, ` + a + `}`,
		`{"fragment": true, ` + a + `} {"resumeToken": "t2", ` + b + `} {"resumeToken": "t3"} {"resumeTo`,
		`{"reset": true} {` + a + `}`,
		`{"reset": true} {"synced": true, "resumeToken": "t4"}` + compacted,
	}, make(chan any, 4)
	client := connect(patience, fake(t, func(_ string, request map[string]any) (int, string) {
		tokens <- request["resumeToken"]
		return 200, script[len(tokens)-1]
	}))
	var seen []string
	for batch, err := range client.Follow(ctx, "", "t0") {
		if len(batch.Changes) > 0 || batch.Reset || batch.Synced || err != nil {
			seen = append(seen, fmt.Sprintf("%t %d %t %s %v", batch.Reset, len(batch.Changes), batch.Synced, batch.Resume, err))
		}
	}
	equal(t, seen, []string{
		"false 0 true t1 <nil>", "false 2 false t2 <nil>", "true 0 false  <nil>", "false 1 false  <nil>", "true 0 false  <nil>",
		"false 0 true t4 <nil>", "false 0 false  godwit: no",
	})
	equal(t, []any{<-tokens, <-tokens, <-tokens, <-tokens}, []any{"t0", "t1", "t3", nil})
}

func TestLockLossIsSignalled(t *testing.T) {
	defer failOnPanic(t)
	for _, last := range []string{"silence", "refusal"} {
		var requests, renewals atomic.Int32
		client := connect(patience, fake(t, func(method string, _ map[string]any) (int, string) {
			switch {
			case method == "Lock" && requests.Add(1) == 1:
				return refusal(errStillQueued, "here")
			case method != "LockKeepAlive" || renewals.Add(1) == 1:
				return 200, `{"acquired": true, "token": "18446744073709551615", "remainingMs": "3000", "released": true}`
			case last == "refusal":
				return refusal(ErrLockLost, "no")
			}
			return 0, ""
		}))
		fails(t, client.WithLock(ctx, "k", func(ctx context.Context, lock Lock) error {
			equal(t, lock.Token, 1<<64-1)
			sleep(ctx, patience)
			fails(t, context.Cause(ctx), ErrLockLost)
			equal(t, lock.Held(), false)
			return nil
		}, LockTTL(3*time.Second)), ErrLockLost)
		equal(t, renewals.Load() > 1, true)
	}
}
