// Transaction functions, with optimistic concurrency control over Read and Commit.
//
// Reads may be stale, so no result, error or panic of a function reaches the caller before a commit has accepted the
// proofs of all that it has read. The hosts overlay the buffered writes on reads, and queue attempts by their ticket.

package godwit

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"runtime"
	"slices"
	"sync"
	"time"
)

const (
	readsMax = 128
	// A long read-only function may use up the timeout in one attempt.
	readOnlyAttempts = 3
)

// writeRefusals are the reasons for which a host can refuse a commit without having validated its reads.
var writeRefusals = []Reason{ErrInvalid, ErrTooLarge, ErrNotANumber, ErrOverflow, ErrUnknownCollection, ErrPermissionDenied}

// Transact runs function, and commits its writes if it returns nil and nothing that it has read has changed. After a
// change it runs the function again, until the client's timeout has passed, and then fails with [ErrConflict].
//
// The function may see stale or inconsistent values in all but its last run, so it must have no side effects. On its
// goroutine, writes, locks and transactions through a client fail with [ErrUsage].
func (c *Client) Transact(ctx context.Context, function func(*Tx) error) error {
	t := c.transport
	deadline := time.Now().Add(t.timeout)
	if err := refuseInFunction("a transaction"); err != nil {
		return err
	}
	for count, ticket := 1, ""; ; count++ {
		r := &run{ctx: ctx, transport: t, ticket: ticket, proofs: map[string]bool{}, passive: map[string]bool{}}
		verdict, err := r.execute(function)
		if err != nil || verdict.Committed {
			return err
		}
		turn := policy{timeout: time.Until(deadline), attempt: t.timeout / 3}
		if len(r.writes) == 0 && count < readOnlyAttempts {
			turn.timeout = t.timeout
		}
		if turn.timeout > 0 {
			verdict, err = call[txResponse](ctx, t, "Read", txRequest{Ticket: verdict.Ticket}, turn)
		}
		if turn.timeout <= 0 || hasReason(err, ErrUnavailable) {
			return newError(ErrConflict, "the transaction conflicted until its timeout, in %d attempts", count)
		} else if err != nil {
			return err
		}
		ticket = verdict.Ticket
	}
}

// run is one run of the function. Once it has ended, no other goroutine changes it.
type run struct {
	ctx       context.Context
	transport *transport

	mutex        sync.Mutex
	ticket       string
	writes       []operation
	appends      []*PendingKey
	locks        []Lock
	proofs       map[string]bool
	passive      map[string]bool
	pendingReads int
	failure      error // the first failed read or invalid write, which the function cannot ignore
	ended        bool
}

// execute runs the function and commits. Without an error, a verdict that is not committed asks for another run.
func (r *run) execute(function func(*Tx) error) (verdict txResponse, err error) {
	returned := false
	defer func() {
		if returned {
			return
		}
		// A panic that is not recovered keeps its stack trace.
		r.end(nil)
		if verdict, err = r.commit(nil); err == nil && !verdict.Committed {
			_ = recover()
		}
	}()
	outcome := r.end(enter(function, &Tx{TxKeys{run: r}}))
	returned = true
	if outcome == nil {
		verdict, outcome = r.commit(r.writes)
		for index, key := range verdict.AppendedKeys {
			r.appends[index].key.Store(string(key))
		}
		// Stale reads may have caused writes that are refused.
		if !hasReason(outcome, writeRefusals...) || errors.Is(outcome, ErrMaybeApplied) {
			return verdict, outcome
		}
	}
	// A validation would only fail in the same way, after another timeout.
	if hasReason(r.failure, ErrUnavailable, ErrCancelled) {
		return verdict, outcome
	}
	if verdict, err = r.commit(nil); verdict.Committed {
		return verdict, outcome
	}
	return verdict, err
}

// end returns what counts as the function's result.
func (r *run) end(result error) error {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.ended = true
	// Whatever the function made of a failed read, no proof covers it.
	if r.failure != nil && !errors.Is(result, r.failure) {
		return r.failure
	}
	if result == nil && r.pendingReads > 0 {
		return newError(ErrUsage, "the transaction's function returned before its reads: wait for its goroutines")
	}
	return result
}

// commit without writes only validates the reads.
func (r *run) commit(writes []operation) (txResponse, error) {
	if len(writes)+len(r.proofs)+len(r.locks) == 0 {
		return txResponse{Committed: true}, nil
	}
	request := r.request(writes)
	request.Proofs = slices.Collect(maps.Keys(r.proofs))
	for _, lock := range r.locks {
		request.Locks = append(request.Locks, lock.request())
	}
	verdict, err := withRequestID(r.transport, func(id string) (txResponse, error) {
		request.RequestID = id
		return call[txResponse](r.ctx, r.transport, "Commit", request, policy{write: len(writes) > 0})
	})
	if hasReason(err, ErrLockLost) && len(r.locks) == 1 {
		r.locks[0].lose("was removed, or has expired")
	}
	return verdict, err
}

func (r *run) request(writes []operation) txRequest {
	return txRequest{Writes: writes, Ticket: r.ticket, PassiveEntities: slices.Collect(maps.Keys(r.passive))}
}

// update changes the run, unless it has ended.
func (r *run) update(change func()) error {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if r.ended {
		return newError(ErrUsage, "the transaction's function has ended: wait for its goroutines")
	}
	change()
	return nil
}

// record is update for methods that return no error. After the function's end, only a panic can tell of the loss.
func (r *run) record(invalid error, change func()) {
	if invalid != nil {
		change = func() { r.failure = cmp.Or(r.failure, invalid) }
	}
	if err := r.update(change); err != nil {
		panic(err)
	}
}

// read returns a result for each of the reads, which are of one entity or of plain keys.
func (r *run) read(entity string, reads []operation) (results []page, err error) {
	var request txRequest
	if err := r.update(func() {
		r.pendingReads++
		request = r.request(slices.DeleteFunc(slices.Clone(r.writes), func(w operation) bool { return w.Entity != entity }))
	}); err != nil {
		return nil, err
	}
	for err == nil && len(results) < len(reads) {
		var response txResponse
		request.Reads = reads[len(results):min(len(results)+readsMax, len(reads))]
		response, err = call[txResponse](r.ctx, r.transport, "Read", request, policy{})
		results, request.Ticket = append(results, response.Results...), cmp.Or(request.Ticket, response.Ticket)
	}
	late := r.update(func() {
		r.pendingReads--
		r.ticket, r.failure = cmp.Or(r.ticket, request.Ticket), cmp.Or(r.failure, err)
		for _, result := range results {
			r.proofs[result.Proof] = true
		}
	})
	return results, cmp.Or(late, err)
}

// enter marks the stack of a goroutine that is in a transaction function. A context could not, since the function
// has its caller's at hand.
//
//go:noinline
func enter(function func(*Tx) error, tx *Tx) error { return function(tx) }

// enterAddress is the return address within enter.
var enterAddress = func() uintptr {
	var address [1]uintptr
	_ = enter(func(*Tx) error {
		runtime.Callers(2, address[:])
		return nil
	}, nil)
	return address[0]
}()

func refuseInFunction(what string) error {
	var stack [64]uintptr
	for skip := 0; ; skip += len(stack) {
		depth := runtime.Callers(skip, stack[:])
		if slices.Contains(stack[:depth], enterAddress) {
			return newError(ErrUsage, "%s through a client would be repeated with the transaction function: use its Tx", what)
		}
		if depth < len(stack) {
			return nil
		}
	}
}
