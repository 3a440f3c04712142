package affinity

import (
	"bytes"

	"codis/raftstore/topology"
	"codis/router/command"
)

// Key is a key in a database. The nil name stands for the whole database.
type Key struct {
	DB   int    `json:"db"`
	Name []byte `json:"name"`
	// Prefix is set if Name stands for all keys that start with it, as in a pattern of KEYS or SORT.
	Prefix bool `json:"prefix,omitempty"`
}

func (k Key) sameTag(other Key) bool {
	return bytes.Equal(topology.HashTag(k.Name), topology.HashTag(other.Name))
}

// Keep returns a Key with a copy of as much of the name as a Record needs.
func Keep(db int, name []byte) Key {
	tag := topology.HashTag(name)
	return Key{DB: db, Name: bytes.Clone(tag[:min(len(tag), maxPrefixBytes)])}
}

// Use is one observation of keys that are used together.
type Use struct {
	Kind   topology.AffinityKind
	Keys   []Key
	Script string
}

// Slot returns the slot of all the keys.
func (u Use) Slot(p *topology.Placement) int {
	slot := NoSlot
	for _, key := range u.Keys {
		if _, whole := p.DatabaseSlot(key.DB); key.Name == nil && !whole {
			return SeveralSlots
		}
		slot = Join(slot, p.Slot(key.DB, key.Name))
	}
	return slot
}

// AppendKeys appends all keys that Slot takes into account.
func (r *Request) AppendKeys(dst []Key) []Key {
	if r.Cmd.Flags.Has(command.FlagWholeDatabase) {
		return append(dst, Key{DB: r.DB})
	}
	if r.Anchor != nil {
		return append(dst, Key{DB: r.DB, Name: r.Anchor})
	}
	keys := r.Keys
	if db, at := r.Cmd.Destination(r.Args); at > 0 && db < topology.MaxDatabases {
		dst, keys = append(dst, Key{DB: db, Name: r.Args[at]}), keys[:1]
	}
	for _, at := range keys {
		dst = append(dst, Key{DB: r.DB, Name: r.Args[at]})
	}
	for _, pattern := range r.Cmd.Patterns(r.Args) {
		head, _, open := bytes.Cut(topology.HashTag(pattern), []byte("*"))
		dst = append(dst, Key{DB: r.DB, Name: head, Prefix: open})
	}
	return dst
}

// listsKeys reports whether the request enumerates or clears a database. Inside a script, such a command reaches only one server.
func (r *Request) listsKeys() bool {
	switch r.Cmd.Name {
	case "keys", "scan", "randomkey", "dbsize", "flushdb":
		return true
	}
	return false
}

// listedPrefix returns the literal prefix of the pattern of KEYS or SCAN.
func (r *Request) listedPrefix() []byte {
	var pattern []byte
	for i := 0; i+1 < len(r.Args); i += 2 {
		if command.OptionIs(r.Args[i], "KEYS") || command.OptionIs(r.Args[i], "MATCH") {
			pattern = r.Args[i+1]
		}
	}
	if end := bytes.IndexAny(pattern, `*?[\`); end >= 0 {
		pattern = pattern[:end]
	}
	return pattern
}

// Parse resolves a command and finds its keys. It returns nil for a request that a server would reject.
func Parse(known *command.Catalog, db int, args [][]byte) *Request {
	cmd := known.Find(args)
	if cmd == nil || !cmd.CheckArity(len(args)) {
		return nil
	}
	keys, err := cmd.AppendKeys(nil, args)
	if err != nil {
		return nil
	}
	return &Request{DB: db, Cmd: cmd, Args: args, Keys: keys}
}
