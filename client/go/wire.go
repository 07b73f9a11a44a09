// The JSON form of store.proto, as far as the client uses it. Similar messages share a type, whose unset fields are
// omitted. Tokens, tickets and proofs are opaque, and stay in base64.

package godwit

import "encoding/base64"

// binary is a string in a field of bytes.
type binary string

func (b binary) MarshalText() ([]byte, error) {
	return base64.StdEncoding.AppendEncode(nil, []byte(b)), nil
}

func (b *binary) UnmarshalText(text []byte) error {
	bytes, err := base64.StdEncoding.AppendDecode(nil, text)
	*b = binary(bytes)
	return err
}

// keyRequest is any request about the keys of one scope, about one entity, or within a transaction.
type keyRequest struct {
	Entity    string       `json:"entity,omitempty"`
	Passive   bool         `json:"passive,omitempty"`
	Key       binary       `json:"key,omitempty"`
	Value     binary       `json:"value,omitempty"`
	Delta     int64        `json:"delta,omitempty,string"`
	TTLMs     int64        `json:"ttlMs,omitempty,string"`
	Prefix    binary       `json:"prefix,omitempty"`
	Start     binary       `json:"start,omitempty"`
	End       binary       `json:"end,omitempty"`
	Limit     int          `json:"limit,omitempty"`
	Reverse   bool         `json:"reverse,omitempty"`
	CountOnly bool         `json:"countOnly,omitempty"`
	Read      *readOptions `json:"read,omitempty"`
	Region    string       `json:"region,omitempty"`
	RequestID string       `json:"requestId,omitempty"`
}

type readOptions struct {
	Mode           string `json:"mode"`
	MaxStalenessMs *int64 `json:"maxStalenessMs,omitempty"`
}

type keyResponse struct {
	Pair     *keyValue `json:"pair"`
	Existed  bool      `json:"existed"`
	Value    int64     `json:"value,string"`
	Key      binary    `json:"key"`
	Location *Location `json:"location"`
}

type keyValue struct {
	Key         binary `json:"key"`
	Value       []byte `json:"value"`
	ExpiresAtMs int64  `json:"expiresAtMs,string"`
}

type page struct {
	Pairs       []keyValue `json:"pairs"`
	Next        binary     `json:"next"`
	Count       int64      `json:"count,string"`
	ResumeToken string     `json:"resumeToken"`
	Proof       string     `json:"proof"`
}

type operation struct {
	Entity      string      `json:"entity,omitempty"`
	Get         *keyRequest `json:"get,omitempty"`
	Scan        *keyRequest `json:"scan,omitempty"`
	Put         *keyRequest `json:"put,omitempty"`
	Add         *keyRequest `json:"add,omitempty"`
	Append      *keyRequest `json:"append,omitempty"`
	Delete      *keyRequest `json:"delete,omitempty"`
	DeleteRange *keyRequest `json:"deleteRange,omitempty"`
	Destroy     bool        `json:"destroy,omitempty"`
}

type txRequest struct {
	Reads           []operation   `json:"reads,omitempty"`
	Writes          []operation   `json:"writes,omitempty"`
	Proofs          []string      `json:"proofs,omitempty"`
	Locks           []lockRequest `json:"locks,omitempty"`
	Ticket          string        `json:"ticket,omitempty"`
	PassiveEntities []string      `json:"passiveEntities,omitempty"`
	RequestID       string        `json:"requestId,omitempty"`
}

type txResponse struct {
	Results      []page   `json:"results"`
	Committed    bool     `json:"committed"`
	AppendedKeys []binary `json:"appendedKeys"`
	Ticket       string   `json:"ticket"`
}

type lockRequest struct {
	Name      binary `json:"name"`
	Token     uint64 `json:"token,omitempty,string"`
	TTLMs     int64  `json:"ttlMs,omitempty,string"`
	WaitMs    *int64 `json:"waitMs,omitempty,string"`
	RequestID string `json:"requestId,omitempty"`
}

type lockResponse struct {
	Acquired    bool   `json:"acquired"`
	Token       uint64 `json:"token,string"`
	RemainingMs int64  `json:"remainingMs,string"`
	Released    bool   `json:"released"`
}

// collectionRequest passes the previous page's `next` back as it came, which is text or base64.
type collectionRequest struct {
	Collection string `json:"collection"`
	Start      string `json:"start,omitempty"`
}

type collectionPage struct {
	Entities []Location `json:"entities"`
	Pairs    []event    `json:"pairs"`
	Next     string     `json:"next"`
}

type streamRequest struct {
	Entity      string `json:"entity,omitempty"`
	Collection  string `json:"collection,omitempty"`
	Prefix      binary `json:"prefix,omitempty"`
	ResumeToken string `json:"resumeToken,omitempty"`
	FromStart   bool   `json:"fromStart,omitempty"`
}

type streamResponse struct {
	Events      []event  `json:"events"`
	ResumeToken string   `json:"resumeToken"`
	Fragment    bool     `json:"fragment"`
	Reset       bool     `json:"reset"`
	Synced      bool     `json:"synced"`
	Lacking     []gap    `json:"lacking"`
	Error       *failure `json:"error"`
}

type event struct {
	ID   string   `json:"id"`
	Type string   `json:"type"`
	Pair keyValue `json:"pair"`
}

type gap struct {
	Region string `json:"region"`
	Start  binary `json:"start"`
	End    binary `json:"end"`
}
