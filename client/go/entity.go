// Entities and their collections.

package godwit

import (
	"cmp"
	"context"
	"iter"
	"strings"
	"time"
	"unicode/utf8"
)

// A shorter attempt than a host's longest call could end each copy of a large entity.
var moving = policy{timeout: timeoutMax, attempt: time.Minute}

// An Entity is a small key space that moves to the region that uses it. Its first write creates it.
type Entity struct{ Keys }

// A Location is where an entity lives.
type Location struct {
	ID     string `json:"id"`
	Region string `json:"region"`
	Pinned bool   `json:"pinned"`
}

// Entity returns a handle, without a call.
func (c *Client) Entity(collection, id string) Entity { return c.Collection(collection).Entity(id) }

// Passive returns a handle whose reads and writes of keys do not count as uses, so they cannot make the entity move.
func (e Entity) Passive() Entity {
	e.passive = true
	return e
}

// Page returns the pairs of a range, and the token from which [Keys.Watch] yields the changes that they lack.
func (e Entity) Page(ctx context.Context, keys Range) (pairs []Pair, resume string, err error) {
	pairs, err = Collect(keys.scan(func(request keyRequest) (page, error) {
		result, err := read[page](ctx, e.Keys, "Scan", request, nil)
		resume = cmp.Or(resume, result.ResumeToken)
		return result, err
	}))
	return pairs, resume, err
}

// Create makes an empty entity in the caller's region unless it exists, and returns whether it is new.
func (e Entity) Create(ctx context.Context) (bool, error) {
	response, err := e.whole().write(ctx, "Create", keyRequest{}, nil, policy{})
	return err == nil && !response.Existed, err
}

// Destroy removes the entity with its keys, and returns whether it existed.
func (e Entity) Destroy(ctx context.Context) (bool, error) {
	response, err := e.whole().write(ctx, "Destroy", keyRequest{}, nil, policy{})
	return response.Existed, err
}

// Locate returns where the entity lives, or [ErrNotFound].
func (e Entity) Locate(ctx context.Context) (Location, error) {
	response, err := read[keyResponse](ctx, e.whole(), "Locate", keyRequest{}, nil)
	if response.Location == nil {
		return Location{}, cmp.Or(err, notFound(e.entity))
	}
	return *response.Location, nil
}

// MoveTo moves the entity, even a pinned one. It may take 180 s, whatever the client's timeout.
func (e Entity) MoveTo(ctx context.Context, region string) error {
	_, err := e.whole().write(ctx, "Move", keyRequest{Region: region}, nil, moving)
	return err
}

// Pin stops automatic moves, after [Entity.MoveTo] unless region is empty.
func (e Entity) Pin(ctx context.Context, region string) error {
	_, err := e.whole().write(ctx, "Pin", keyRequest{Region: region}, nil, moving)
	return err
}

// Unpin allows automatic moves again.
func (e Entity) Unpin(ctx context.Context) error {
	_, err := e.whole().write(ctx, "Unpin", keyRequest{}, nil, policy{})
	return err
}

// whole is for calls on the entity itself, which are never passive.
func (e Entity) whole() Keys {
	e.passive = false
	return e.Keys
}

// A Collection holds entities of one kind.
type Collection struct {
	transport *transport
	name      string
}

// Collection returns a handle, without a call.
func (c *Client) Collection(name string) Collection { return Collection{c.transport, name} }

// Entity returns a handle, without a call.
func (c Collection) Entity(id string) Entity {
	return Entity{Keys{transport: c.transport, entity: c.name + "/" + id, invalid: checkEntity(c.name, id)}}
}

// Create succeeds also if the collection exists. It needs the role operator.
func (c Collection) Create(ctx context.Context) error {
	if err := checkCollection(c.name); err != nil {
		return err
	}
	_, err := call[struct{}](ctx, c.transport, "CollectionCreate", collectionRequest{Collection: c.name}, policy{write: true})
	return err
}

// Entities yields the entities in order of id, or finally an error.
func (c Collection) Entities(ctx context.Context) iter.Seq2[Location, error] {
	return sequence(func(yield func(Location) bool) error {
		return c.pages(ctx, "EntityList", func(result collectionPage) bool {
			for _, location := range result.Entities {
				if !yield(location) {
					return false
				}
			}
			return true
		})
	})
}

// Scan yields the pairs of all entities, by id and then by key, or finally an error. It moves no entity, and its
// pages may show different moments.
func (c Collection) Scan(ctx context.Context) iter.Seq2[Pair, error] {
	return sequence(func(yield func(Pair) bool) error {
		return c.pages(ctx, "CollectionScan", func(result collectionPage) bool {
			for _, row := range result.Pairs {
				if !yield(row.Pair.pair(row.ID)) {
					return false
				}
			}
			return true
		})
	})
}

func (c Collection) pages(ctx context.Context, method string, yield func(collectionPage) bool) error {
	if err := checkCollection(c.name); err != nil {
		return err
	}
	for request := (collectionRequest{Collection: c.name}); ; {
		result, err := call[collectionPage](ctx, c.transport, method, request, policy{})
		if err != nil || !yield(result) || result.Next == "" {
			return err
		}
		request.Start = result.Next
	}
}

func checkCollection(name string) error {
	if name == "" || strings.Contains(name, "/") || !utf8.ValidString(name) {
		return newError(ErrInvalid, "the collection's name %q must be UTF-8 without a slash, and not empty", name)
	}
	return nil
}

func checkEntity(collection, id string) error {
	// encoding/json replaces other bytes, so different ids would name one entity.
	if id == "" || !utf8.ValidString(id) {
		return newError(ErrInvalid, "the entity's id %q must be UTF-8, and not empty", id)
	}
	return checkCollection(collection)
}
