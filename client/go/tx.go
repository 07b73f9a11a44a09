// What a transaction function can do.

package godwit

import (
	"cmp"
	"iter"
	"slices"
	"sync/atomic"
)

// A Tx is one run of a transaction function. Its [TxKeys] are the plain keys. Goroutines may share it until the
// function returns. Afterwards its reads fail with [ErrUsage], and its other methods panic.
type Tx struct{ TxKeys }

// TxKeys is a key space within a transaction. Reads see the earlier writes, except appends. Writes are buffered.
// An invalid write fails the transaction, and so does a read that gets no result from the hosts.
type TxKeys struct {
	run     *run
	entity  string
	invalid error
}

// A TxEntity is an entity within a transaction.
type TxEntity struct{ TxKeys }

// A PendingKey is the key of an append, which the commit chooses.
type PendingKey struct{ key atomic.Value }

// Key panics unless the append has been committed. It is empty if a later write of the transaction deleted it.
func (p *PendingKey) Key() string {
	key, committed := p.key.Load().(string)
	if !committed {
		panic(newError(ErrUsage, "an appended key is known only after its commit"))
	}
	return key
}

// Entity returns a handle, without a call.
func (tx *Tx) Entity(collection, id string) TxEntity {
	return TxEntity{TxKeys{tx.run, collection + "/" + id, checkEntity(collection, id)}}
}

// Require commits only while the lock is held, and otherwise fails the transaction with [ErrLockLost].
func (tx *Tx) Require(lock Lock) {
	var invalid error
	if lock.holding == nil {
		invalid = newError(ErrUsage, "a required lock must come from WithLock")
	}
	tx.run.record(invalid, func() {
		if !slices.Contains(tx.run.locks, lock) {
			tx.run.locks = append(tx.run.locks, lock)
		}
	})
}

// Passive keeps the rest of the transaction from counting as a use of the entity, so it cannot make that move.
func (e TxEntity) Passive() TxEntity {
	e.run.record(e.invalid, func() { e.run.passive[e.entity] = true })
	return e
}

// Destroy removes the entity with its keys and its pin. A later put, add or append creates it anew.
func (e TxEntity) Destroy() { e.write(operation{Destroy: true}, nil) }

// Get returns a key's value, or [ErrNotFound].
func (k TxKeys) Get(key string) ([]byte, error) {
	values, err := k.GetMany(key)
	if value, exists := values[key]; exists {
		return value, nil
	}
	return nil, cmp.Or(err, notFound(key))
}

// GetMany returns the values of those keys that exist, in one round trip for up to 128.
func (k TxKeys) GetMany(keys ...string) (map[string][]byte, error) {
	if k.invalid != nil {
		return nil, k.invalid
	}
	reads := make([]operation, len(keys))
	for index, key := range keys {
		reads[index] = operation{Entity: k.entity, Get: &keyRequest{Key: binary(key)}}
	}
	results, err := k.run.read(k.entity, reads)
	if err != nil {
		return nil, err
	}
	values := map[string][]byte{}
	for index, result := range results {
		if len(result.Pairs) > 0 {
			values[keys[index]] = result.Pairs[0].Value
		}
	}
	return values, nil
}

// Int returns a number as [TxKeys.Add] stores it. An absent key counts as 0.
func (k TxKeys) Int(key string) (int64, error) { return integer(k.Get(key)) }

// Scan yields the pairs of a range in order, or finally an error. Changes in the pages that it has read conflict.
func (k TxKeys) Scan(keys Range) iter.Seq2[Pair, error] { return keys.scan(k.page) }

// Count returns the number of keys in a range.
func (k TxKeys) Count(keys Range) (int64, error) { return keys.count(k.page) }

// Put sets a key to a copy of value.
func (k TxKeys) Put(key string, value []byte, options ...WriteOption) {
	request := &keyRequest{Key: binary(key), Value: binary(value)}
	k.write(operation{Put: request}, configure(request, options))
}

// Add adds to a key's number without reading it, so others' changes of it cause no conflict.
func (k TxKeys) Add(key string, delta int64, options ...WriteOption) {
	request := &keyRequest{Key: binary(key), Delta: delta}
	k.write(operation{Add: request}, configure(request, options))
}

// Append is like [Keys.Append].
func (k TxKeys) Append(prefix string, value []byte, options ...WriteOption) *PendingKey {
	request, key := &keyRequest{Prefix: binary(prefix), Value: binary(value)}, new(PendingKey)
	k.run.record(cmp.Or(k.invalid, configure(request, options)), func() {
		k.run.writes = append(k.run.writes, operation{Entity: k.entity, Append: request})
		k.run.appends = append(k.run.appends, key)
	})
	return key
}

// Delete removes a key, if it exists.
func (k TxKeys) Delete(key string) { k.write(operation{Delete: &keyRequest{Key: binary(key)}}, nil) }

// DeleteRange takes a [Prefix] that is not empty, or a [Range] with an End and with a Prefix or Start. Any other
// is refused, since a missing value is an empty string too, and would delete more.
//
// It reads no key, so those that others insert before the commit go too.
func (k TxKeys) DeleteRange(keys Range) {
	request, invalid := keys.whole()
	switch {
	case keys.Prefix == "" && keys.Start == "":
		invalid = newError(ErrInvalid, "DeleteRange needs a Prefix or a Start")
	case keys.End == "" && !keys.isPrefix:
		invalid = newError(ErrInvalid, "the End of DeleteRange is empty; to delete a whole prefix, pass godwit.Prefix(…)")
	}
	k.write(operation{DeleteRange: &request}, invalid)
}

func (k TxKeys) page(request keyRequest) (page, error) {
	if k.invalid != nil {
		return page{}, k.invalid
	}
	results, err := k.run.read(k.entity, []operation{{Entity: k.entity, Scan: &request}})
	if err != nil {
		return page{}, err
	}
	return results[0], nil
}

func (k TxKeys) write(write operation, invalid error) {
	write.Entity = k.entity
	k.run.record(cmp.Or(k.invalid, invalid), func() { k.run.writes = append(k.run.writes, write) })
}
