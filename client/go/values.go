// The arguments and results of reads and writes. What would not survive the wire is refused.

package godwit

import (
	"iter"
	"math"
	"strconv"
	"time"
)

const pagePairs = 1000

// A Pair is a key with its value.
type Pair struct {
	ID        string // in a scan or watch of a collection: the entity's id
	Key       string
	Value     []byte
	ExpiresAt time.Time // zero without a TTL
}

func (kv keyValue) pair(id string) Pair {
	pair := Pair{ID: id, Key: string(kv.Key), Value: kv.Value}
	if kv.ExpiresAtMs > 0 {
		pair.ExpiresAt = time.UnixMilli(kv.ExpiresAtMs)
	}
	return pair
}

// A Range selects the keys that begin with Prefix and lie in [Start, End). A zero field restricts nothing.
type Range struct {
	Prefix, Start, End string
	Limit              int  // of a scan: the number of pairs at most
	Reverse            bool // of a scan: from the last key to the first. Start is still the lower bound

	isPrefix bool // made by [Prefix], so it lacks bounds on purpose
}

// Prefix selects the keys that begin with prefix.
func Prefix(prefix string) Range { return Range{Prefix: prefix, isPrefix: true} }

func (r Range) request() (keyRequest, error) {
	request := keyRequest{Prefix: binary(r.Prefix), Start: binary(r.Start), End: binary(r.End), Reverse: r.Reverse}
	if r.End != "" && r.Start > r.End {
		return request, newError(ErrInvalid, "Start is after End: the lower bound comes first, also in a reverse scan")
	}
	if r.Limit < 0 {
		return request, newError(ErrInvalid, "the limit %d is negative", r.Limit)
	}
	return request, nil
}

// whole is the request of a count or a deletion, which would ignore a limit.
func (r Range) whole() (keyRequest, error) {
	if r.Limit != 0 || r.Reverse {
		return keyRequest{}, newError(ErrInvalid, "only a scan takes Limit and Reverse")
	}
	return r.request()
}

func (r Range) count(read func(keyRequest) (page, error)) (int64, error) {
	request, err := r.whole()
	if err != nil {
		return 0, err
	}
	request.CountOnly = true
	result, err := read(request)
	return result.Count, err
}

func (r Range) scan(read func(keyRequest) (page, error)) iter.Seq2[Pair, error] {
	return sequence(func(yield func(Pair) bool) error {
		request, err := r.request()
		if err != nil {
			return err
		}
		for count := 0; r.Limit == 0 || count < r.Limit; {
			if r.Limit > 0 {
				request.Limit = min(r.Limit-count, pagePairs)
			}
			result, err := read(request)
			for _, kv := range result.Pairs {
				if count++; !yield(kv.pair("")) {
					return nil
				}
			}
			if err != nil || result.Next == "" {
				return err
			}
			if r.Reverse {
				request.End = result.Next
			} else {
				request.Start = result.Next
			}
		}
		return nil
	})
}

// sequence yields what produce does, and then its error. That must be nil once yield has returned false.
func sequence[T any](produce func(yield func(T) bool) error) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		if err := produce(func(item T) bool { return yield(item, nil) }); err != nil {
			yield(*new(T), err)
		}
	}
}

// Collect returns all items of a scan, or its error.
func Collect[T any](items iter.Seq2[T, error]) ([]T, error) {
	var all []T
	for item, err := range items {
		if err != nil {
			return nil, err
		}
		all = append(all, item)
	}
	return all, nil
}

// A WriteOption configures a put, an add or an append.
type WriteOption func(*keyRequest) error

// TTL deletes the key after so long, which must be at least a millisecond. An add gives it only to a new key.
func TTL(ttl time.Duration) WriteOption {
	return func(request *keyRequest) error {
		if ttl < time.Millisecond {
			return newError(ErrInvalid, "the TTL is %v, and must be at least 1ms", ttl)
		}
		request.TTLMs = milliseconds(ttl)
		return nil
	}
}

// A ReadMode says who serves a read. Without one, the cluster's read rules do.
type ReadMode func(*keyRequest) error

// Index reads at the home, after it has asked its quorum.
func Index() ReadMode { return readMode(readOptions{Mode: "INDEX"}) }

// Lease reads at the home, under its leader lease.
func Lease() ReadMode { return readMode(readOptions{Mode: "LEASE"}) }

// Follower reads at a near replica, after it has asked the home.
func Follower() ReadMode { return readMode(readOptions{Mode: "FOLLOWER"}) }

// Stale reads at a near replica that lags by at most so long. It is not linearizable.
func Stale(lagMax time.Duration) ReadMode {
	lagMs := min(lagMax.Milliseconds(), math.MaxUint32)
	return readMode(readOptions{Mode: "STALE", MaxStalenessMs: &lagMs})
}

func readMode(options readOptions) ReadMode {
	return func(request *keyRequest) error {
		request.Read = &options
		return nil
	}
}

func configure[Option ~func(*T) error, T any](target *T, options []Option) error {
	for _, option := range options {
		if err := option(target); err != nil {
			return err
		}
	}
	return nil
}

func notFound(name string) error { return newError(ErrNotFound, "%q does not exist", name) }

// integer parses the result of a get.
func integer(value []byte, err error) (int64, error) {
	if hasReason(err, ErrNotFound) {
		return 0, nil
	} else if err != nil {
		return 0, err
	}
	number, err := strconv.ParseInt(string(value), 10, 64)
	if err != nil {
		return 0, newError(ErrNotANumber, "the value is not a decimal integer of 64 bits")
	}
	return number, nil
}
