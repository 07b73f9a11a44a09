// The driver of the conformance suite: one JSON command per line on stdin, and its events and reply on stdout.
// Commands run concurrently.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"godwit"
)

type object = map[string]any

// A command is also a step of a transaction.
type command struct {
	ID, Target, Lock            json.RawMessage
	Op, Entity, Collection      string
	Mode, Resume                string
	Key, Value, Prefix, Name    []byte
	Delta, TTLMs, Limit         json.Number
	Passive, Reverse, FromStart bool
	Steps                       []command
}

// connection has its own type, since its key is a file name.
type connection struct {
	Endpoints                                           []string
	TimeoutMs                                           json.Number
	Origin, User, CA, Cert, Key, Login, Password, Token string
}

type task struct {
	command
	db      *godwit.Client
	ctx     context.Context
	cancel  context.CancelFunc
	proceed chan struct{}
}

var (
	tasks  sync.Map // the running ones, by id
	locks  sync.Map // by id; they stay after their loss, which a transaction that requires one must meet
	output sync.Mutex
	modes  = map[string][]godwit.ReadMode{
		"index": {godwit.Index()}, "lease": {godwit.Lease()}, "follower": {godwit.Follower()},
		"stale": {godwit.Stale(5 * time.Second)},
	}
)

func main() {
	var db *godwit.Client
	var running sync.WaitGroup
	ctx, stop := context.WithCancel(context.Background())
	for input := json.NewDecoder(os.Stdin); ; {
		var line json.RawMessage
		if err := input.Decode(&line); err == io.EOF {
			break
		} else if err != nil {
			log.Fatal(err)
		}
		t := &task{db: db, proceed: make(chan struct{}, 1)}
		if head := decode[struct{ ID, Op json.RawMessage }](line); string(head.Op) == `"connect"` {
			var err error
			t.ID = head.ID
			db, err = connect(decode[connection](line))
			t.reply(object{}, err)
			continue
		}
		t.command = decode[command](line)
		t.ctx, t.cancel = context.WithCancel(ctx)
		tasks.Store(string(t.ID), t)
		running.Add(1)
		go func() {
			defer running.Done()
			defer t.cancel()
			result, err := t.run()
			tasks.Delete(string(t.ID))
			t.reply(result, err)
		}()
	}
	stop()
	running.Wait()
}

func connect(c connection) (*godwit.Client, error) {
	var options []godwit.Option
	for value, option := range map[*string]godwit.Option{
		(*string)(&c.TimeoutMs): godwit.WithTimeout(duration(c.TimeoutMs)),
		&c.Origin:               godwit.WithOrigin(c.Origin),
		&c.CA:                   godwit.WithCertificates(c.CA, c.Cert, c.Key),
		&c.Login:                godwit.WithPassword(c.Login, c.Password),
		&c.Token:                godwit.WithToken(c.Token),
	} {
		if *value != "" {
			options = append(options, option)
		}
	}
	db, err := godwit.Connect(c.Endpoints, options...)
	if err != nil {
		return nil, err
	}
	return db.ForUser(c.User), nil
}

func (t *task) run() (object, error) {
	keys, key := t.db.Keys, string(t.Key)
	if collection, id, ok := strings.Cut(t.Entity, "/"); ok && t.Passive {
		keys = t.db.Entity(collection, id).Passive().Keys
	} else if ok {
		keys = t.db.Entity(collection, id).Keys
	}
	switch t.Op {
	case "get":
		value, err := orNil(keys.Get(t.ctx, key, modes[t.Mode]...))
		return object{"value": value}, err
	case "put":
		return object{}, keys.Put(t.ctx, key, t.Value, t.ttl()...)
	case "add":
		sum, err := keys.Add(t.ctx, key, number(t.Delta), t.ttl()...)
		return object{"value": strconv.FormatInt(sum, 10)}, err
	case "append":
		appended, err := keys.Append(t.ctx, string(t.Prefix), t.Value, t.ttl()...)
		return object{"key": []byte(appended)}, err
	case "delete":
		existed, err := keys.Delete(t.ctx, key)
		return object{"existed": existed}, err
	case "scan":
		found, err := godwit.Collect(keys.Scan(t.ctx, t.selection(), modes[t.Mode]...))
		return object{"pairs": pairs(found)}, err
	case "transact":
		return t.transact()
	case "watch":
		return nil, t.watch(keys)
	case "lock":
		return object{}, t.lock()
	case "cancel", "continue":
		if target, ok := tasks.Load(string(t.Target)); ok && t.Op == "cancel" {
			target.(*task).cancel()
		} else if ok {
			select {
			case target.(*task).proceed <- struct{}{}:
			default:
			}
		}
		return object{}, nil
	}
	return nil, errors.New("unknown op " + t.Op)
}

// transaction is what the steps of the latest run have seen.
type transaction struct {
	runs     int
	reads    []any
	appended []*godwit.PendingKey
}

func (t *task) transact() (object, error) {
	var state transaction
	err := t.db.Transact(t.ctx, func(tx *godwit.Tx) error {
		state = transaction{runs: state.runs + 1, reads: []any{}}
		for _, step := range t.Steps {
			if err := t.step(tx, step, &state); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	appended := [][]byte{}
	for _, pending := range state.appended {
		appended = append(appended, []byte(pending.Key()))
	}
	return object{"reads": state.reads, "appended": appended, "runs": state.runs}, nil
}

func (t *task) step(tx *godwit.Tx, step command, state *transaction) error {
	keys, key := tx.TxKeys, string(step.Key)
	if collection, id, ok := strings.Cut(step.Entity, "/"); ok && step.Passive {
		keys = tx.Entity(collection, id).Passive().TxKeys
	} else if ok {
		keys = tx.Entity(collection, id).TxKeys
	}
	switch step.Op {
	case "get":
		value, err := orNil(keys.Get(key))
		state.reads = append(state.reads, value)
		return err
	case "scan":
		found, err := godwit.Collect(keys.Scan(step.selection()))
		state.reads = append(state.reads, pairs(found))
		return err
	case "increment":
		value, err := keys.Int(key)
		state.reads = append(state.reads, strconv.AppendInt(nil, value, 10))
		keys.Put(key, strconv.AppendInt(nil, value+number(step.Delta), 10))
		return err
	case "put":
		keys.Put(key, step.Value, step.ttl()...)
	case "add":
		keys.Add(key, number(step.Delta), step.ttl()...)
	case "append":
		state.appended = append(state.appended, keys.Append(string(step.Prefix), step.Value, step.ttl()...))
	case "delete":
		keys.Delete(key)
	case "require":
		held, _ := locks.Load(string(step.Lock))
		lock, _ := held.(godwit.Lock)
		tx.Require(lock)
	case "pause":
		if state.runs == 1 {
			t.print("event", object{"paused": true})
			select {
			case <-t.proceed:
			case <-t.ctx.Done():
			}
		}
	case "fail":
		reads, err := json.Marshal(state.reads)
		return errors.Join(err, errors.New(string(reads)))
	default:
		return errors.New("unknown step " + step.Op)
	}
	return nil
}

func (t *task) watch(keys godwit.Keys) error {
	batches := keys.Watch(t.ctx, string(t.Prefix), t.Resume)
	switch collection := t.db.Collection(t.Collection); {
	case t.Collection != "" && t.FromStart:
		batches = collection.Follow(t.ctx, t.Resume)
	case t.Collection != "":
		batches = collection.Watch(t.ctx, t.Resume)
	case t.FromStart:
		batches = keys.Follow(t.ctx, string(t.Prefix), t.Resume)
	}
	var open sync.Once
	for batch, err := range batches {
		if err != nil {
			return err
		}
		open.Do(func() { t.print("event", object{"open": true}) })
		changes := []object{}
		for index, change := range batch.Changes {
			changes = append(changes, object{"key": []byte(change.Key), "value": nil})
			if !change.Deleted {
				changes[index]["value"] = change.Value
			}
			if change.ID != "" {
				changes[index]["entity"] = t.Collection + "/" + change.ID
			}
		}
		event := object{"changes": changes, "reset": batch.Reset, "synced": batch.Synced, "resume": nil}
		if batch.Resume != "" {
			event["resume"] = batch.Resume
		}
		t.print("event", event)
	}
	return nil
}

func (t *task) lock() error {
	var options []godwit.LockOption
	if t.TTLMs != "" {
		options = append(options, godwit.LockTTL(duration(t.TTLMs)))
	}
	return t.db.WithLock(t.ctx, string(t.Name), func(ctx context.Context, lock godwit.Lock) error {
		locks.Store(string(t.ID), lock)
		t.print("event", object{"token": strconv.FormatUint(lock.Token, 10)})
		if <-ctx.Done(); errors.Is(context.Cause(ctx), godwit.ErrLockLost) {
			t.print("event", object{"lost": true})
		}
		return nil
	}, options...)
}

func (t *task) reply(result object, err error) {
	if err == nil {
		t.print("ok", result)
		return
	}
	failure := &godwit.Error{Reason: "ABORTED"}
	errors.As(err, &failure)
	t.print("error", object{"reason": failure.Reason, "maybeApplied": failure.MaybeApplied, "message": err.Error()})
}

func (t *task) print(kind string, content object) {
	output.Lock()
	defer output.Unlock()
	if err := json.NewEncoder(os.Stdout).Encode(object{"id": t.ID, kind: content}); err != nil {
		log.Fatal(err)
	}
}

func (c command) ttl() []godwit.WriteOption {
	if c.TTLMs == "" {
		return nil
	}
	return []godwit.WriteOption{godwit.TTL(duration(c.TTLMs))}
}

func (c command) selection() godwit.Range {
	return godwit.Range{Prefix: string(c.Prefix), Limit: int(number(c.Limit)), Reverse: c.Reverse}
}

func decode[T any](line []byte) (value T) {
	if err := json.Unmarshal(line, &value); err != nil {
		log.Fatal(err)
	}
	return value
}

func number(digits json.Number) int64 {
	if digits == "" {
		return 0
	}
	return decode[int64]([]byte(digits))
}

func duration(ms json.Number) time.Duration { return time.Duration(number(ms)) * time.Millisecond }

func orNil(value []byte, err error) ([]byte, error) {
	if errors.Is(err, godwit.ErrNotFound) {
		return nil, nil
	}
	return value, err
}

func pairs(found []godwit.Pair) [][2][]byte {
	list := make([][2][]byte, len(found))
	for index, pair := range found {
		list[index] = [2][]byte{[]byte(pair.Key), pair.Value}
	}
	return list
}
