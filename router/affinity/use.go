package affinity

import (
	"bytes"
	"slices"
	"strconv"
	"strings"

	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/internal/scripts"
)

// Key is a key in a database. The empty name stands for the whole database.
type Key struct {
	DB   int
	Name []byte
}

func (k Key) sameTag(other Key) bool {
	return bytes.Equal(topology.HashTag(k.Name), topology.HashTag(other.Name))
}

// Keep returns a Key with a copy of as much of the name as a Record needs.
func Keep(db int, name []byte) Key {
	tag := topology.HashTag(name)
	return Key{db, bytes.Clone(tag[:min(len(tag), maxPrefixBytes)])}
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
	keys := r.Keys
	if db, at := r.Cmd.Destination(r.Args); at > 0 && db < topology.MaxDatabases {
		dst, keys = append(dst, Key{db, r.Args[at]}), keys[:1]
	}
	for _, at := range keys {
		dst = append(dst, Key{r.DB, r.Args[at]})
	}
	for _, pattern := range r.Cmd.Patterns(r.Args) {
		head, _, _ := bytes.Cut(topology.HashTag(pattern), []byte("*"))
		dst = append(dst, Key{r.DB, head})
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

// Transaction collects the keys of a transaction, and distinguishes a batch of cache commands from a transaction that needs
// atomicity.
type Transaction struct {
	keys            []Key
	atomic, batches bool
}

// Watch adds watched keys.
func (t *Transaction) Watch(keys ...Key) { t.keys, t.atomic = append(t.keys, keys...), true }

// Add adds a queued command.
func (t *Transaction) Add(r *Request) {
	if len(r.Keys) == 0 && !r.Cmd.Flags.Has(command.FlagWholeDatabase) {
		return
	}
	t.keys = r.AppendKeys(t.keys)
	switch r.Cmd.Name {
	case "mset", "mget", "setex", "psetex", "expire", "pexpire", "persist", "ttl", "pttl":
		t.batches = true
	case "set":
		t.batches = t.batches || len(r.Args) > 4 // SET with an expiry suggests a cache
	case "get", "del", "unlink", "exists", "touch":
		t.batches = t.batches || len(r.Keys) > 1
	default:
		t.atomic = true
	}
}

// Use returns the observation.
func (t *Transaction) Use() Use {
	if t.batches && !t.atomic {
		return Use{Kind: topology.AffinityBatch, Keys: t.keys}
	}
	return Use{Kind: topology.AffinityTransaction, Keys: t.keys}
}

// ScriptRun tracks the commands of one script call.
type ScriptRun struct {
	placement *topology.Placement
	use       Use
	declared  [SeveralSlots + 1]bool
	strayed   bool
	// ruled holds an undeclared key that is in a declared slot only because of a rule.
	ruled []Key
}

// Script identifies the script of EVAL, EVALSHA or FCALL. A module command is identified by its name.
func (r *Request) Script() Script {
	switch {
	case !r.Cmd.RunsScript():
		return Script{strings.ToUpper(printable([]byte(r.Cmd.Name))), r.DB}
	case r.Cmd.Flags.Has(command.FlagScriptText):
		return Script{scripts.SHA(r.Args[1]), r.DB}
	case r.Cmd.Flags.Has(command.FlagScript):
		return Script{strings.ToLower(printable(r.Args[1])), r.DB}
	}
	return Script{printable(r.Args[1]), r.DB}
}

// NewScriptRun starts tracking an EVAL, EVALSHA or FCALL. It does not retain the arguments.
func NewScriptRun(p *topology.Placement, call *Request) *ScriptRun {
	s := &ScriptRun{placement: p, use: Use{Kind: topology.AffinityScript, Keys: call.AppendKeys(nil), Script: call.Script().Name}}
	for i, key := range s.use.Keys {
		s.declared[p.Slot(key.DB, key.Name)], s.use.Keys[i].Name = true, bytes.Clone(key.Name)
	}
	if len(call.Keys) == 0 { // a script without keys can be routed only by a database rule
		s.use.Keys = []Key{{DB: call.DB}}
	}
	return s
}

// Access records a command of the script, and reports whether it uses keys outside the declared keys' slots.
func (s *ScriptRun) Access(r *Request) (strays bool) {
	if _, whole := s.placement.DatabaseSlot(r.DB); whole && r.DB == s.use.Keys[0].DB || r.DB >= topology.MaxDatabases {
		return false
	}
	keys, scattered := r.AppendKeys(nil), false
	if r.listsKeys() {
		prefix := r.listedPrefix()
		rule := s.placement.Covering(r.DB, prefix)
		keys, scattered = []Key{{r.DB, prefix}}, rule == nil && len(topology.HashTag(prefix)) == len(prefix)
	}
	for _, key := range keys {
		if scattered || key.Name == nil || !s.declared[s.placement.Slot(key.DB, key.Name)] {
			s.use.Keys, strays = append(s.use.Keys, key), true
		} else if s.ruled == nil && !slices.ContainsFunc(s.use.Keys, key.sameTag) {
			s.ruled = []Key{key}
		}
	}
	s.strayed = s.strayed || strays
	return strays
}

// AccessAll adds commands that start in the script's database, and follows their SELECTs.
func (s *ScriptRun) AccessAll(known *command.Catalog, commands [][][]byte) {
	db := s.use.Keys[0].DB
	for _, args := range commands {
		switch r := Parse(known, db, args); {
		case r == nil:
		case r.Cmd.Local != command.LocalSelect:
			s.Access(r)
		default:
			if n, err := strconv.Atoi(string(args[1])); err == nil && n >= 0 {
				db = n
			}
		}
	}
}

// RulePrefix returns the prefix by which a rule places the first declared key, or "".
func (s *ScriptRun) RulePrefix() string {
	key := s.use.Keys[0]
	if _, rule := s.placement.Locate(key.DB, key.Name); rule != nil && len(rule.Except) == 0 {
		for _, prefix := range rule.Prefixes {
			if bytes.HasPrefix(topology.HashTag(key.Name), []byte(prefix)) {
				return prefix
			}
		}
	}
	return ""
}

// Use returns the observation, and reports whether any command left the declared keys' slots. s may be nil.
func (s *ScriptRun) Use() (u Use, strayed bool) {
	if s == nil {
		return u, false
	}
	return s.use, s.strayed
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
	return &Request{db, cmd, args, keys}
}
