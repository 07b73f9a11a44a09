// The loop of all watches: it gathers fragments, and resumes exactly after the last whole batch.

package godwit

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"slices"
	"time"
)

const (
	// Hosts send a heartbeat at least every 5 s.
	silenceMax = 15 * time.Second
	// A quiet stream yields its token this often, so that a saved one does not fall behind the retention period.
	progressInterval = 10 * time.Second
	reconnectPause   = 200 * time.Millisecond
)

// A Batch is a step of a watch. The first arrives once no later change can be missed. Any may be empty.
type Batch struct {
	// Reset says to discard your copy before applying Changes. Follow then sends the current pairs. After the Watch of
	// an entity, read them yourself.
	Reset   bool
	Changes []Change
	Synced  bool   // the current pairs are complete, and changes follow
	Resume  string // resumes exactly after this batch; empty from Follow's Reset until Synced
	Lacking []Gap  // of a collection
}

// A Change is a put or a deletion.
type Change struct {
	Pair
	Deleted bool
}

// A Gap is the entities with ids in [Start, End), whose changes come later because their region is unavailable.
type Gap struct{ Region, Start, End string }

// Watch yields the changes under a prefix once each: those after the token resume, or from now if that is empty.
// It ends only with an error, such as [ErrCancelled], or [ErrUnavailable] if it cannot reconnect within the timeout.
// Behind the retention period, plain keys end with [ErrCompacted], and an entity yields a Reset.
func (k Keys) Watch(ctx context.Context, prefix, resume string) iter.Seq2[Batch, error] {
	return k.stream(ctx, streamRequest{Prefix: binary(prefix), ResumeToken: resume})
}

// Follow keeps a copy. It is like [Keys.Watch], but without a token, and behind the retention period, it yields a
// Reset, the current pairs, and Synced.
func (k Keys) Follow(ctx context.Context, prefix, resume string) iter.Seq2[Batch, error] {
	return k.stream(ctx, streamRequest{Prefix: binary(prefix), ResumeToken: resume, FromStart: true})
}

// Watch is [Keys.Watch] for all entities. Each entity's changes arrive in order. It can end with [ErrCompacted].
func (c Collection) Watch(ctx context.Context, resume string) iter.Seq2[Batch, error] {
	request := streamRequest{Collection: c.name, ResumeToken: resume}
	return c.transport.batches(ctx, "CollectionWatch", request, checkCollection(c.name))
}

// Follow is [Keys.Follow] for all entities.
func (c Collection) Follow(ctx context.Context, resume string) iter.Seq2[Batch, error] {
	request := streamRequest{Collection: c.name, ResumeToken: resume, FromStart: true}
	return c.transport.batches(ctx, "CollectionWatch", request, checkCollection(c.name))
}

func (k Keys) stream(ctx context.Context, request streamRequest) iter.Seq2[Batch, error] {
	if request.Entity = k.entity; k.entity == "" {
		return k.transport.batches(ctx, "Watch", request, nil)
	}
	return k.transport.batches(ctx, "EntityChanges", request, k.invalid)
}

func (t *transport) batches(ctx context.Context, method string, request streamRequest, invalid error) iter.Seq2[Batch, error] {
	return sequence(func(yield func(Batch) bool) error {
		if invalid != nil {
			return invalid
		}
		for w := (watch{request: request, hasCopy: request.FromStart && request.ResumeToken != ""}); ; sleep(ctx, reconnectPause) {
			var s *stream
			err := t.retry(ctx, policy{}, func(a attempt) (err error) {
				s, err = t.open(ctx, a, method, w.request)
				return err
			})
			if err != nil {
				return err
			}
			if err = w.deliver(ctx, s, yield); err == nil {
				return nil
			}
			if cause := failureOf(err); cause.Retry == "no" {
				return &Error{Reason: cause.Reason, Message: cause.Message}
			} else if cause.Retry != "here" && ctx.Err() == nil {
				t.hosts.leave(s.host)
			}
		}
	})
}

// watch is what outlasts a connection.
type watch struct {
	request   streamRequest // with the token after the last whole batch
	hasCopy   bool          // the consumer of a resumed Follow has one, and has yet to get Synced
	copying   bool
	lacking   []Gap
	yieldedAt time.Time
}

// deliver yields batches until the stream fails, or returns nil once the consumer stops.
func (w *watch) deliver(ctx context.Context, s *stream, yield func(Batch) bool) (err error) {
	defer s.close()
	for batch := (Batch{}); err == nil; err = cmp.Or(s.advance(silenceMax), ctx.Err()) {
		for _, event := range s.response.Events {
			batch.Changes = append(batch.Changes, Change{event.Pair.pair(event.ID), event.Type == "DELETE"})
		}
		batch.Reset, batch.Synced = batch.Reset || s.response.Reset, batch.Synced || s.response.Synced
		if s.response.Fragment {
			continue
		}
		batch.Synced, w.hasCopy = batch.Synced || w.hasCopy && !batch.Reset, false
		w.copying = !batch.Synced && (w.copying || batch.Reset && w.request.FromStart)
		if !w.copying {
			batch.Resume = cmp.Or(s.response.ResumeToken, w.request.ResumeToken)
		}
		w.request.ResumeToken = batch.Resume
		for _, gap := range s.response.Lacking {
			batch.Lacking = append(batch.Lacking, Gap{gap.Region, string(gap.Start), string(gap.End)})
		}
		hasNews := len(batch.Changes) > 0 || batch.Reset || batch.Synced || !slices.Equal(batch.Lacking, w.lacking)
		if hasNews || time.Since(w.yieldedAt) >= progressInterval {
			w.lacking, w.yieldedAt = batch.Lacking, time.Now()
			if !yield(batch) {
				return nil
			}
		}
		batch = Batch{}
	}
	return err
}

// stream is one connection. Only time spent waiting for bytes counts as silence, and not a slow consumer's.
type stream struct {
	host     int
	body     io.ReadCloser
	decoder  *json.Decoder
	cancel   context.CancelCauseFunc
	silence  time.Duration
	response streamResponse // the latest
}

// open returns a stream with its first response.
func (t *transport) open(ctx context.Context, a attempt, method string, request streamRequest) (*stream, error) {
	body, err := json.Marshal(request)
	if err != nil {
		return nil, err
	}
	s := &stream{host: a.host, silence: a.timeout}
	ctx, s.cancel = context.WithCancelCause(ctx)
	timer := s.watchdog()
	s.body, err = t.post(ctx, a, method, body)
	timer.Stop()
	if err == nil {
		s.decoder = json.NewDecoder(s)
		err = s.advance(a.timeout)
	}
	if err != nil {
		s.close()
	}
	return s, err
}

func (s *stream) advance(silence time.Duration) error {
	s.silence, s.response = silence, streamResponse{}
	if err := s.decoder.Decode(&s.response); err != nil {
		return fmt.Errorf("the stream broke: %w", err)
	}
	if s.response.Error != nil {
		return s.response.Error
	}
	return nil
}

func (s *stream) Read(buffer []byte) (int, error) {
	defer s.watchdog().Stop()
	return s.body.Read(buffer)
}

func (s *stream) watchdog() *time.Timer {
	silence := s.silence
	return time.AfterFunc(silence, func() { s.cancel(fmt.Errorf("no response within %v", silence)) })
}

func (s *stream) close() {
	s.cancel(nil)
	if s.body != nil {
		s.body.Close()
	}
}
