// Locks. The hosts keep the queue, and the client renews what it holds.
//
// A lock counts as held until its TTL has passed since the last acknowledged renewal was sent, which is before any
// host lets it expire. A loss is final.

package godwit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

const cleanupTimeoutMax = 5 * time.Second

// A Lock is held during the function of [Client.WithLock].
type Lock struct {
	Name  string
	Token uint64 // the fencing token, which is higher than that of every earlier holder
	*holding
}

type holding struct {
	interrupt context.CancelCauseFunc

	mutex sync.Mutex
	until time.Time
	loss  error
}

// heldKey marks the context of a lock's function.
type heldKey struct {
	hosts *hosts
	name  string
}

// A LockOption configures [Client.WithLock].
type LockOption func(*lockSettings) error

type lockSettings struct {
	ttl     time.Duration
	leaveAt time.Time // zero: never
}

// LockTTL sets how long the lock outlasts a holder that stops renewing it: at least 1 s, and 15 s by default.
func LockTTL(ttl time.Duration) LockOption {
	return func(settings *lockSettings) error {
		if settings.ttl = ttl; ttl < time.Second {
			return newError(ErrInvalid, "the lock's TTL is %v, and must be at least 1s", ttl)
		}
		return nil
	}
}

// LockWait fails with [ErrLockTaken] after so long in the queue; 0 tries once. By default there is no limit.
func LockWait(wait time.Duration) LockOption {
	return func(settings *lockSettings) error {
		settings.leaveAt = time.Now().Add(wait)
		return nil
	}
}

// WithLock waits for a lock, holds it while function runs, and returns that function's error. The client's timeout
// limits outages, and not the wait. A lock is not reentrant.
//
// If the lock is lost, the function's context is cancelled with the cause [ErrLockLost], and the returned error wraps
// that too. A holder can be paused at any moment, so fence its writes with [Tx.Require] or the lock's Token.
func (c *Client) WithLock(ctx context.Context, name string, function func(context.Context, Lock) error, options ...LockOption) (err error) {
	t, settings := c.transport, lockSettings{ttl: 15 * time.Second}
	if err := cmp.Or(refuseInFunction("a lock"), configure(&settings, options)); err != nil {
		return err
	}
	key := heldKey{t.hosts, name}
	if outer, nested := ctx.Value(key).(Lock); nested && outer.Held() && settings.leaveAt.IsZero() {
		return newError(ErrUsage, "the function of the lock %q would wait for itself", name)
	}
	lock, err := t.acquire(ctx, name, settings)
	if err != nil {
		return err
	}
	// Renewals and the release outlast ctx, as the function may.
	renewing, stop := context.WithCancel(context.WithoutCancel(ctx))
	ctx, lock.interrupt = context.WithCancelCause(context.WithValue(ctx, key, lock))
	go t.keep(renewing, lock, settings.ttl)
	defer func() {
		stop()
		loss := lock.check()
		lock.interrupt(nil)
		lock.lose("has been released")
		if t.release(ctx, lock) && loss == nil {
			loss = newError(ErrLockLost, "the lock %q was removed before its release", name)
		}
		if err == nil {
			err = loss
		} else if loss != nil && !errors.Is(err, ErrLockLost) {
			err = fmt.Errorf("%w: %w", loss, err)
		}
	}()
	return function(ctx, lock)
}

// Held reports whether the lock has been neither lost nor released, as far as the client knows.
func (l Lock) Held() bool { return l.holding != nil && l.check() == nil }

// check returns the loss. It reads the clock, since a timer may be late.
func (l Lock) check() error {
	l.mutex.Lock()
	loss, until := l.loss, l.until
	l.mutex.Unlock()
	if loss == nil && !time.Now().Before(until) {
		return l.lose("was not renewed in time")
	}
	return loss
}

func (l Lock) lose(how string) error {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.loss = cmp.Or(l.loss, newError(ErrLockLost, "the lock %q %s", l.Name, how))
	l.interrupt(l.loss)
	return l.loss
}

func (l Lock) request() lockRequest { return lockRequest{Name: binary(l.Name), Token: l.Token} }

func (t *transport) acquire(ctx context.Context, name string, settings lockSettings) (Lock, error) {
	request := lockRequest{Name: binary(name), TTLMs: milliseconds(settings.ttl), RequestID: newRequestID()}
	for {
		sent := time.Now()
		if !settings.leaveAt.IsZero() {
			left := max(0, milliseconds(settings.leaveAt.Sub(sent)))
			request.WaitMs = &left
		}
		response, err := call[lockResponse](ctx, t, "Lock", request, policy{})
		switch {
		case hasReason(err, errStillQueued):
			continue
		case hasReason(err, ErrCancelled):
			t.withdraw(ctx, request)
			return Lock{}, err
		case !response.Acquired:
			return Lock{}, cmp.Or(err, newError(ErrLockTaken, "the lock %q is still taken", name))
		}
		lock := Lock{name, response.Token, &holding{until: sent.Add(time.Duration(response.RemainingMs) * time.Millisecond)}}
		// The reply's age is known only to be less than the call's, which says little after a wait.
		if time.Until(lock.until) < settings.ttl/3*2 {
			if lock.until, err = t.renew(ctx, lock, settings.ttl); err != nil {
				t.release(ctx, lock)
			}
		}
		return lock, err
	}
}

// renew returns the time until which the lock is now held.
func (t *transport) renew(ctx context.Context, lock Lock, ttl time.Duration) (time.Time, error) {
	sent := time.Now()
	// An attempt of the usual length could spend the whole TTL on one silent host.
	_, err := call[struct{}](ctx, t, "LockKeepAlive", lock.request(), policy{timeout: min(t.timeout, ttl/3*2)})
	return sent.Add(ttl), err
}

// keep renews the lock after each third of its TTL, and signals its loss.
func (t *transport) keep(ctx context.Context, lock Lock, ttl time.Duration) {
	// Only this goroutine writes lock.until.
	expiry := time.AfterFunc(time.Until(lock.until), func() { lock.check() })
	defer expiry.Stop()
	for {
		sleep(ctx, max(time.Until(lock.until)-ttl/3*2, ttl/20))
		if ctx.Err() != nil || !lock.Held() {
			return
		}
		// After other failures the lock runs out, unless a later renewal succeeds.
		if until, err := t.renew(ctx, lock, ttl); hasReason(err, ErrLockLost) && ctx.Err() == nil {
			lock.lose("was removed, or has expired")
		} else if err == nil && lock.Held() {
			lock.mutex.Lock()
			lock.until = until
			lock.mutex.Unlock()
			expiry.Reset(time.Until(until))
		}
	}
}

// release returns whether a host found the lock gone. If none answers, the lock expires by itself.
func (t *transport) release(ctx context.Context, lock Lock) (wasGone bool) {
	request := lock.request()
	request.RequestID = newRequestID()
	response, err := cleanUp(ctx, t, "Unlock", request)
	return err == nil && !response.Released
}

// withdraw leaves the queue, or releases a lock that was granted meanwhile.
func (t *transport) withdraw(ctx context.Context, request lockRequest) {
	// A place whose write is still being committed would be missed, and block the queue for its TTL. Deleting a key
	// that never exists waits for the shard's earlier writes. The user may have no grant on it.
	if _, err := cleanUp(ctx, t, "Delete", keyRequest{Key: request.Name + "\x00waiter/"}); hasReason(err, ErrUnavailable) {
		return
	}
	request.WaitMs = new(int64)
	if response, _ := cleanUp(ctx, t, "Lock", request); response.Acquired {
		t.release(ctx, Lock{Name: string(request.Name), Token: response.Token})
	}
}

func cleanUp(ctx context.Context, t *transport, method string, request any) (lockResponse, error) {
	return call[lockResponse](context.WithoutCancel(ctx), t, method, request, policy{timeout: min(t.timeout, cleanupTimeoutMax)})
}
