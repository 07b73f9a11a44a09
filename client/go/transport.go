// Calls over HTTP, with timeouts, backoff and failover.
//
// Every copy of a write is identical and has the same request id, so the hosts apply it once. Once a copy may have
// been applied, the call's error says so, whatever later copies met.

package godwit

import (
	"bytes"
	"cmp"
	"context"
	cryptorand "crypto/rand"
	"crypto/tls"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"strconv"
	"time"
)

const (
	// Well within the five minutes for which hosts remember a request id.
	timeoutMax = 180 * time.Second
	pauseMin   = 20 * time.Millisecond
	pauseMax   = time.Second
	// A host's deadline is earlier than the attempt's by up to this, so that its verdict arrives.
	replyMargin = 500 * time.Millisecond
	// Silence until a context's deadline that is nearer than this says nothing about the host.
	blameMin = 100 * time.Millisecond
)

type transport struct {
	hosts   *hosts
	timeout time.Duration
	header  http.Header
	token   func(context.Context) (string, error)
	lanes   *lanes
}

// policy says how to retry one call.
type policy struct {
	write   bool
	timeout time.Duration // 0: the client's
	attempt time.Duration // 0: a third of the timeout, which leaves time for other hosts
}

// attempt is one try at one host.
type attempt struct {
	host    int
	timeout time.Duration
	header  http.Header
}

// failure is why an attempt failed.
type failure struct {
	Reason       Reason `json:"reason"`
	Message      string `json:"message"`
	Retry        string `json:"retry"`
	MaybeApplied bool   `json:"maybeApplied"`
}

func (f *failure) Error() string { return f.Message }

// failureOf leaves the outcome open unless a host has given a verdict, or there was no connection.
func failureOf(err error) *failure {
	if verdict, ok := err.(*failure); ok && verdict.Reason != "" && verdict.Retry != "" {
		return verdict
	}
	if errors.As(err, new(*tls.CertificateVerificationError)) {
		return &failure{ErrUnauthenticated, err.Error(), "elsewhere", false}
	}
	var network *net.OpError
	return &failure{ErrUnavailable, err.Error(), "elsewhere", !errors.As(err, &network) || network.Op != "dial"}
}

func call[Response any](ctx context.Context, t *transport, method string, request any, p policy) (Response, error) {
	var response Response
	body, err := json.Marshal(request)
	if err != nil {
		return response, err
	}
	err = t.retry(ctx, p, func(a attempt) (err error) {
		response, err = exchange[Response](ctx, t, a, method, body)
		return err
	})
	return response, err
}

// retry repeats run until it succeeds, is refused, or the timeout passes.
func (t *transport) retry(ctx context.Context, p policy, run func(attempt) error) error {
	header, err := t.authorize(ctx)
	if err != nil {
		return err
	}
	timeout := cmp.Or(p.timeout, t.timeout)
	deadline := time.Now().Add(timeout)
	ctxDeadline, ctxEndsFirst := ctx.Deadline()
	if ctxEndsFirst = ctxEndsFirst && ctxDeadline.Before(deadline); ctxEndsFirst {
		deadline = ctxDeadline
	}
	// An attempt without time for an answer could only make the outcome unknown.
	attemptMin := min(time.Until(deadline)/10, replyMargin)
	host, pause, maybeApplied, untrusted := t.hosts.choose(), pauseMin, false, 0
	for count := 1; ctx.Err() == nil; count++ {
		a := attempt{host, min(cmp.Or(p.attempt, timeout/3), time.Until(deadline)), header}
		if err = run(a); err == nil {
			return nil
		}
		cause := failureOf(err)
		maybeApplied = maybeApplied || p.write && cause.MaybeApplied
		if cause.Reason == ErrUnauthenticated {
			untrusted++
		}
		if cause.Retry == "no" || cause.Reason == errStillQueued || untrusted == len(t.hosts.urls) {
			return &Error{Reason: cause.Reason, Message: cause.Message, MaybeApplied: maybeApplied}
		}
		wasCutShort := ctx.Err() == context.Canceled || a.timeout < blameMin && time.Until(deadline) <= 0
		if cause.Retry != "here" && !wasCutShort {
			host = t.hosts.leave(host)
		}
		if cause.Retry == "here" || count >= len(t.hosts.urls) {
			sleep(ctx, min(pause/2+rand.N(pause/2), time.Until(deadline)))
			pause = min(2*pause, pauseMax)
		}
		if time.Until(deadline) > attemptMin {
			continue
		}
		if ctxEndsFirst {
			<-ctx.Done()
		} else if ctx.Err() == nil {
			message := fmt.Sprintf("no success within %v; %s: %s", timeout, t.hosts.urls[a.host], cause.Message)
			if cause.Reason == ErrConflict {
				return &Error{Reason: ErrConflict, Message: message, MaybeApplied: maybeApplied}
			}
			return &Error{Reason: ErrUnavailable, Message: message, MaybeApplied: maybeApplied}
		}
	}
	return cancelled(ctx, maybeApplied)
}

func (t *transport) authorize(ctx context.Context) (http.Header, error) {
	if t.token == nil {
		return t.header, nil
	}
	token, err := t.token(ctx)
	if err != nil {
		return nil, &Error{Reason: ErrUnauthenticated, Message: "cannot get a token: " + err.Error(), cause: err}
	}
	if token == "" || token != escape(token) {
		return nil, newError(ErrInvalid, "a token must be printable ASCII without spaces, and not empty")
	}
	header := maps.Clone(t.header)
	header.Set("Authorization", "Bearer "+token)
	return header, nil
}

func exchange[Response any](ctx context.Context, t *transport, a attempt, method string, body []byte) (Response, error) {
	var response, none Response
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	hostTimeout := max(1, milliseconds(a.timeout-min(a.timeout/5, replyMargin)))
	a.header = maps.Clone(a.header)
	a.header["Grpc-Timeout"] = []string{strconv.FormatInt(hostTimeout, 10) + "m"}
	reader, err := t.post(ctx, a, method, body)
	if err == nil {
		defer reader.Close()
		if body, err = io.ReadAll(reader); err == nil {
			err = json.Unmarshal(body, &response)
		}
	}
	if err == nil {
		return response, nil
	}
	if ctx.Err() == context.DeadlineExceeded && a.timeout >= blameMin {
		// What has silenced this connection has probably silenced the idle ones too.
		t.hosts.http.CloseIdleConnections()
	}
	return none, err
}

// post returns the body of a successful response.
func (t *transport) post(ctx context.Context, a attempt, method string, body []byte) (io.ReadCloser, error) {
	response, err := t.hosts.send(ctx, http.MethodPost, t.hosts.urls[a.host]+"/v1/"+method, a.header, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	if response.StatusCode == http.StatusOK {
		return response.Body, nil
	}
	defer response.Body.Close()
	// A body that is cut short is no verdict.
	body, _ = io.ReadAll(io.LimitReader(response.Body, 1<<20))
	var refusal struct{ Error *failure }
	if json.Unmarshal(body, &refusal) == nil && refusal.Error != nil {
		return nil, refusal.Error
	}
	return nil, fmt.Errorf("HTTP %d: %.200s", response.StatusCode, bytes.TrimSpace(body))
}

// sleep ends early with the context.
func sleep(ctx context.Context, duration time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
}

// milliseconds rounds up.
func milliseconds(duration time.Duration) int64 {
	if duration%time.Millisecond > 0 {
		return duration.Milliseconds() + 1
	}
	return duration.Milliseconds()
}

func newRequestID() string {
	var id [16]byte
	if _, err := cryptorand.Read(id[:]); err != nil {
		panic(err)
	}
	return hex.EncodeToString(id[:])
}
