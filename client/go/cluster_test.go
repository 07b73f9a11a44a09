// Keys, entities, transactions, watches, locks and logins against the cluster.

package godwit

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"strings"
	"testing"
	"time"
)

func scopes(t *testing.T, run func(*testing.T, Keys)) {
	for name, keys := range map[string]Keys{"plain": db.Keys, "entity": db.Entity("things", t.Name()).Passive().Keys} {
		t.Run(name, func(t *testing.T) {
			defer failOnPanic(t)
			run(t, keys)
		})
	}
}

func TestKeys(t *testing.T) {
	scopes(t, func(t *testing.T, keys Keys) {
		const key = "k/\x00\xff"
		fails(t, errorOf(keys.Get(ctx, key)), ErrNotFound)
		check(keys.Put(ctx, key, nil))
		equal(t, must(keys.Get(ctx, key)), []byte{})
		check(keys.Put(ctx, key, []byte{0xfe}, TTL(time.Hour)))
		for _, mode := range []ReadMode{Index(), Lease(), Follower(), Stale(time.Minute)} {
			equal(t, must(keys.Get(ctx, key, mode)), []byte{0xfe})
		}
		pair := must(Collect(keys.Scan(ctx, Prefix("k/"))))[0]
		equal(t, pair.Key, key)
		equal(t, time.Until(pair.ExpiresAt).Round(time.Hour), time.Hour)
		fails(t, errorOf(keys.Int(ctx, key)), ErrNotANumber)
		fails(t, errorOf(keys.Add(ctx, key, 1)), ErrNotANumber)
		equal(t, []bool{must(keys.Delete(ctx, key)), must(keys.Delete(ctx, key))}, []bool{true, false})
		equal(t, must(keys.Int(ctx, key)), 0)
		equal(t, must(keys.Add(ctx, key, math.MaxInt64)), math.MaxInt64)
		fails(t, errorOf(keys.Add(ctx, key, 1)), ErrOverflow)
		first, second := must(keys.Append(ctx, "log/", []byte("1"))), must(keys.Append(ctx, "log/", []byte("2")))
		equal(t, texts(must(Collect(keys.Scan(ctx, Prefix("log/"))))), []string{first + "=1", second + "=2"})
		equal(t, texts(must(Collect(keys.Scan(ctx, Range{Prefix: "log/", Limit: 1, Reverse: true})))), []string{second + "=2"})
		equal(t, must(keys.Count(ctx, Range{Prefix: "log/", Start: second})), 1)
	})
}

func TestSlipsAreRefused(t *testing.T) {
	defer failOnPanic(t)
	for _, err := range []error{
		db.Put(ctx, "k", nil, TTL(0)),
		db.Put(ctx, "k", nil, TTL(60)),
		db.Entity("things", "\xff").Put(ctx, "k", nil),
		db.Entity("things/a", "b").Put(ctx, "k", nil),
		errorOf(db.Entity("things", "").Get(ctx, "k")),
		errorOf(Collect(db.Scan(ctx, Range{Start: "b", End: "a", Reverse: true}))),
		errorOf(Collect(db.Scan(ctx, Range{Limit: -1}))),
		errorOf(db.Count(ctx, Range{Prefix: "k", Limit: 1})),
		db.Transact(ctx, func(tx *Tx) error { tx.Entity("things", "a").DeleteRange(Prefix("")); return nil }),
		db.Transact(ctx, func(tx *Tx) error { tx.DeleteRange(Range{Prefix: "k", End: "l", Limit: 1}); return nil }),
		db.Transact(ctx, func(tx *Tx) error { tx.DeleteRange(Range{Prefix: "k", End: ""}); return nil }),
		db.Transact(ctx, func(tx *Tx) error { tx.DeleteRange(Range{Start: "k", End: ""}); return nil }),
		db.Transact(ctx, func(tx *Tx) error { tx.DeleteRange(Range{Start: "", End: "k"}); return nil }),
		db.Transact(ctx, func(tx *Tx) error { tx.Put("k", nil, TTL(-time.Second)); return nil }),
		db.WithLock(ctx, "k", nil, LockTTL(15)),
		errorOf(Connect(nil)),
		errorOf(Connect([]string{"a:1,b:2"})),
		errorOf(Connect([]string{"http://a:1/path"})),
		errorOf(Connect([]string{"http://a:1"}, WithToken("t"))),
		errorOf(Connect([]string{"a"}, WithToken("t"), WithPassword("a", "b"))),
		errorOf(Connect([]string{"a"}, WithTimeout(time.Hour))),
	} {
		fails(t, err, ErrInvalid)
	}
	fails(t, db.Entity("missing", "a").Put(ctx, "k", nil), ErrUnknownCollection)
	equal(t, connect(patience, "a", "[::1]", "https://b/").transport.hosts.urls, []string{"http://a:7420", "http://[::1]:7420", "https://b"})
}

func TestEntities(t *testing.T) {
	defer failOnPanic(t)
	things := db.Collection("things")
	entity := things.Entity("é 1").Passive()
	fails(t, errorOf(entity.Locate(ctx)), ErrNotFound)
	equal(t, []bool{must(entity.Create(ctx)), must(entity.Create(ctx))}, []bool{true, false})
	region := must(entity.Locate(ctx)).Region
	check(errors.Join(entity.MoveTo(ctx, region), entity.Pin(ctx, ""), entity.Put(ctx, "k", []byte("v"))))
	locations, pairs := must(Collect(things.Entities(ctx))), must(Collect(things.Scan(ctx)))
	equal(t, locations[len(locations)-1], Location{"é 1", region, true})
	equal(t, pairs[len(pairs)-1], Pair{ID: "é 1", Key: "k", Value: []byte("v")})
	check(entity.Unpin(ctx))
	equal(t, must(entity.Locate(ctx)).Pinned, false)
	equal(t, []bool{must(entity.Destroy(ctx)), must(entity.Destroy(ctx))}, []bool{true, false})
}

func TestTransactionSeesItsWrites(t *testing.T) {
	defer failOnPanic(t)
	interfere("own/old", "1")
	var appended *PendingKey
	check(db.Transact(ctx, func(tx *Tx) error {
		entity, buffer := tx.Entity("things", "own").Passive(), []byte("5")
		tx.DeleteRange(Prefix("own/"))
		tx.Put("own/a", buffer)
		buffer[0] = '6'
		tx.Add("own/a", 2)
		entity.Put("own/a", nil)
		appended = entity.Append("log/", buffer)
		equal(t, panicOf(func() { appended.Key() }) != nil, true)
		equal(t, texts(must(Collect(tx.Scan(Prefix("own/"))))), []string{"own/a=7"})
		equal(t, must(tx.Count(Prefix("own/"))), 1)
		equal(t, must(entity.GetMany("own/old", "own/a")), map[string][]byte{"own/a": {}})
		return nil
	}))
	equal(t, must(db.Int(ctx, "own/a")), 7)
	equal(t, must(db.Entity("things", "own").Int(ctx, appended.Key())), 6)
}

func TestOutcomesComeFromValidatedReads(t *testing.T) {
	defer failOnPanic(t)
	for name, stale := range map[string]func(*Tx) error{
		"result":  func(*Tx) error { return nil },
		"write":   func(tx *Tx) error { tx.Put("stale/written", nil); return nil },
		"refusal": func(tx *Tx) error { tx.Append("", nil); return nil },
		"missing": func(tx *Tx) error { tx.Entity("missing", "a").Put("k", nil); return nil },
		"error":   func(*Tx) error { return errors.New("stale") },
		"panic":   func(*Tx) error { panic("stale") },
	} {
		var seen []int64
		check(db.Transact(ctx, func(tx *Tx) error {
			if seen = append(seen, must(tx.Int("stale/"+name))); len(seen) > 1 {
				return nil
			}
			interfere("stale/"+name, "1")
			return stale(tx)
		}))
		equal(t, seen, []int64{0, 1})
	}
	own := errors.New("own")
	equal(t, db.Transact(ctx, func(tx *Tx) error { tx.Put("stale/written", nil); must(tx.Int("a")); return own }), own)
	equal(t, panicOf(func() { db.Transact(ctx, func(tx *Tx) error { must(tx.Int("a")); panic("own") }) }), "own")
	fails(t, errorOf(db.Get(ctx, "stale/written")), ErrNotFound)
}

func TestContendedIncrements(t *testing.T) {
	defer failOnPanic(t)
	var workers []chan error
	for range 4 {
		workers = append(workers, spawn(func() error {
			return db.Transact(ctx, func(tx *Tx) error {
				count, err := tx.Int("contended")
				tx.Put("contended", fmt.Append(nil, count+1))
				return err
			})
		}))
	}
	for _, done := range workers {
		check(<-done)
	}
	equal(t, must(db.Int(ctx, "contended")), 4)
}

func TestTransactionMisuse(t *testing.T) {
	defer failOnPanic(t)
	var leaked *Tx
	var deep func(int) error
	deep = func(depth int) error {
		if depth == 0 {
			return db.Entity("things", "a").Put(ctx, "k", nil)
		}
		return deep(depth - 1)
	}
	check(db.Transact(ctx, func(tx *Tx) error {
		leaked = tx
		fails(t, deep(200), ErrUsage)
		fails(t, db.Transact(ctx, nil), ErrUsage)
		fails(t, db.WithLock(ctx, "k", nil), ErrUsage)
		return nil
	}))
	fails(t, errorOf(leaked.Get("k")), ErrUsage)
	fails(t, panicOf(func() { leaked.Put("k", nil) }).(error), ErrUsage)
	fails(t, db.Transact(ctx, func(tx *Tx) error {
		tx.Entity("missing", "a").Get("k")
		tx.Put("ignored", nil)
		return nil
	}), ErrUnknownCollection)
}

// changes returns the next that a watch yields, and their token.
func changes(batches iter.Seq2[Batch, error], count int) (list []string, resume string) {
	for batch, err := range batches {
		check(err)
		for _, change := range batch.Changes {
			list = append(list, fmt.Sprintf("%s=%s %t", change.Key, change.Value, change.Deleted))
		}
		if resume = batch.Resume; len(list) >= count && resume != "" {
			break
		}
	}
	return list, resume
}

func TestWatches(t *testing.T) {
	scopes(t, func(t *testing.T, keys Keys) {
		ctx, cancel := context.WithTimeout(ctx, patience)
		defer cancel()
		check(keys.Put(ctx, "w/a", []byte("1")))
		copied, followed := changes(keys.Follow(ctx, "w/", ""), 0)
		equal(t, copied, []string{"w/a=1 false"})
		_, watched := changes(keys.Watch(ctx, "w/", ""), 0)
		check(keys.Put(ctx, "w/b", nil))
		must(keys.Delete(ctx, "w/a"))
		for _, batches := range []iter.Seq2[Batch, error]{keys.Follow(ctx, "w/", followed), keys.Watch(ctx, "w/", watched)} {
			later, _ := changes(batches, 2)
			equal(t, later, []string{"w/b= false", "w/a= true"})
		}
		var last error
		for _, last = range keys.Watch(ctx, "w/", "") {
			cancel()
		}
		fails(t, last, ErrCancelled, context.Canceled)
	})
}

func TestLockQueue(t *testing.T) {
	defer failOnPanic(t)
	var first Lock
	ttl := LockTTL(10 * time.Minute)
	check(db.WithLock(ctx, "queue", func(held context.Context, lock Lock) error {
		first = lock
		fails(t, db.WithLock(held, "queue", nil), ErrUsage)
		fails(t, db.WithLock(ctx, "queue", nil, LockWait(0)), ErrLockTaken)
		waiting, cancel := context.WithCancel(ctx)
		defer cancel()
		keys := must(db.Count(ctx, Prefix("queue")))
		waiter := spawn(func() error { return db.WithLock(waiting, "queue", nil, ttl) })
		eventually(t, func() bool { return must(db.Count(ctx, Prefix("queue"))) > keys })
		cancel()
		fails(t, <-waiter, context.Canceled)
		return db.Transact(held, func(tx *Tx) error { tx.Require(lock); tx.Put("fenced", nil); return nil })
	}, ttl))
	equal(t, first.Held(), false)
	check(db.WithLock(ctx, "queue", func(_ context.Context, lock Lock) error {
		equal(t, lock.Token > first.Token, true)
		fails(t, db.Transact(ctx, func(tx *Tx) error { tx.Require(first); tx.Delete("fenced"); return nil }), ErrLockLost)
		return nil
	}, ttl, LockWait(0)))
	must(db.Get(ctx, "fenced"))
}

func TestRemovedLock(t *testing.T) {
	defer failOnPanic(t)
	own := errors.New("own")
	fails(t, db.WithLock(ctx, "removed", func(_ context.Context, lock Lock) error {
		db.transport.release(ctx, lock)
		return own
	}), ErrLockLost, own)
}

func TestLogins(t *testing.T) {
	defer failOnPanic(t)
	add := program("user", "add", "ann", "--connect="+address)
	add.Stdin = strings.NewReader("correct horse battery\n")
	must(add.Output())
	login := map[string]string{"user": "ann", "password": "correct horse battery"}
	token := must(call[struct{ Token string }](ctx, db.transport, "Login", login, policy{})).Token
	put := func(options ...Option) error {
		return must(Connect([]string{address}, append(options, WithTimeout(patience))...)).Put(ctx, "k", nil)
	}
	trust := WithCertificates(caFile, "", "")
	fails(t, put(trust, WithPassword("ann", login["password"])), ErrPermissionDenied)
	fails(t, put(WithTLS(must(loadTLS(caFile, "", ""))), WithToken(token)), ErrPermissionDenied)
	fails(t, put(trust, WithPassword("ann", "wrong")), ErrUnauthenticated)
	// The system's CAs do not know the host.
	fails(t, put(WithToken(token)), ErrUnauthenticated)
}

func TestAResumedFollowIsSynced(t *testing.T) {
	defer failOnPanic(t)
	patient, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	resume := ""
	for _, wanted := range []int{1, 0} {
		resets := 0
		for batch, err := range db.Follow(patient, "resumed/", resume) {
			check(err)
			if batch.Reset {
				resets++
			}
			if resume = batch.Resume; batch.Synced {
				break
			}
		}
		equal(t, resets, wanted)
	}
}
