// Single calls on keys, which are alike for plain keys and within an entity.

package godwit

import (
	"cmp"
	"context"
	"iter"
)

// Keys is a key space: the plain keys of a [Client], or those of an [Entity].
type Keys struct {
	transport *transport
	entity    string // COLLECTION/ID; empty for plain keys
	passive   bool
	invalid   error // of the entity's name; every call returns it
}

// Get returns a key's value, or [ErrNotFound].
func (k Keys) Get(ctx context.Context, key string, mode ...ReadMode) ([]byte, error) {
	response, err := read[keyResponse](ctx, k, "Get", keyRequest{Key: binary(key)}, mode)
	if err != nil {
		return nil, err
	}
	if response.Pair == nil {
		return nil, notFound(key)
	}
	return response.Pair.Value, nil
}

// Int returns a number as [Keys.Add] stores it. An absent key counts as 0.
func (k Keys) Int(ctx context.Context, key string, mode ...ReadMode) (int64, error) {
	return integer(k.Get(ctx, key, mode...))
}

// Scan yields the pairs of a range in order, or finally an error. Its pages may show different moments.
func (k Keys) Scan(ctx context.Context, keys Range, mode ...ReadMode) iter.Seq2[Pair, error] {
	return keys.scan(func(request keyRequest) (page, error) { return read[page](ctx, k, "Scan", request, mode) })
}

// Count returns the number of keys in a range.
func (k Keys) Count(ctx context.Context, keys Range, mode ...ReadMode) (int64, error) {
	return keys.count(func(request keyRequest) (page, error) { return read[page](ctx, k, "Scan", request, mode) })
}

// Put sets a key.
func (k Keys) Put(ctx context.Context, key string, value []byte, options ...WriteOption) error {
	_, err := k.write(ctx, "Put", keyRequest{Key: binary(key), Value: binary(value)}, options, policy{})
	return err
}

// Add adds to a key's decimal number, and returns the sum. An absent key counts as 0.
func (k Keys) Add(ctx context.Context, key string, delta int64, options ...WriteOption) (int64, error) {
	response, err := k.write(ctx, "Add", keyRequest{Key: binary(key), Delta: delta}, options, policy{})
	return response.Value, err
}

// Append stores a value under a key that sorts after all earlier appends to the prefix, and returns that key.
func (k Keys) Append(ctx context.Context, prefix string, value []byte, options ...WriteOption) (string, error) {
	response, err := k.write(ctx, "Append", keyRequest{Prefix: binary(prefix), Value: binary(value)}, options, policy{})
	return string(response.Key), err
}

// Delete removes a key, and returns whether it existed.
func (k Keys) Delete(ctx context.Context, key string) (bool, error) {
	response, err := k.write(ctx, "Delete", keyRequest{Key: binary(key)}, nil, policy{})
	return response.Existed, err
}

func read[Response any](ctx context.Context, k Keys, verb string, request keyRequest, mode []ReadMode) (Response, error) {
	request.Entity, request.Passive = k.entity, k.passive
	if err := cmp.Or(k.invalid, configure(&request, mode)); err != nil {
		return *new(Response), err
	}
	return call[Response](ctx, k.transport, k.method(verb), request, policy{})
}

func (k Keys) write(ctx context.Context, verb string, request keyRequest, options []WriteOption, p policy) (keyResponse, error) {
	request.Entity, request.Passive, p.write = k.entity, k.passive, true
	if err := cmp.Or(k.invalid, refuseInFunction("a write"), configure(&request, options)); err != nil {
		return keyResponse{}, err
	}
	return withRequestID(k.transport, func(id string) (keyResponse, error) {
		request.RequestID = id
		return call[keyResponse](ctx, k.transport, k.method(verb), request, p)
	})
}

func (k Keys) method(verb string) string {
	if k.entity == "" {
		return verb
	}
	return "Entity" + verb
}
