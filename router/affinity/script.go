package affinity

import (
	"bytes"
	"slices"
	"strconv"
	"strings"

	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/internal/analysis"
	"codis/router/internal/scripts"
)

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

// Inputs returns the KEYS and ARGV of a script call.
func (r *Request) Inputs() analysis.Call {
	n := 0
	for _, digit := range r.Args[2] { // Command.AppendKeys has verified the number
		n = 10*n + int(digit-'0')
	}
	return analysis.Call{Keys: r.Args[3 : 3+n], Args: r.Args[3+n:]}
}

// AppendScope appends the keys of a database that a script call may use.
func (r *Request) AppendScope(dst topology.Scope, p *topology.Placement, db int) topology.Scope {
	var names [][]byte
	for _, at := range r.Keys {
		names = append(names, r.Args[at])
	}
	if r.Anchor != nil {
		names = append(names, r.Anchor)
	}
	return appendScope(dst, p, [2]int{r.DB, db}, names)
}

// appendScope appends the keys that a script may use in database dbs[1], given the keys that it has declared in database dbs[0]. The
// declared keys can be in several slots only while one group owns all slots.
func appendScope(dst topology.Scope, p *topology.Placement, dbs [2]int, declared [][]byte) topology.Scope {
	if slot, whole := p.DatabaseSlot(dbs[0]); whole {
		return p.Scope(dst, dbs[1], slot, declared)
	}
	for len(declared) > 0 {
		slot, n := p.Slot(dbs[0], declared[0]), 1
		for n < len(declared) && p.Slot(dbs[0], declared[n]) == slot {
			n++
		}
		dst, declared = p.Scope(dst, dbs[1], slot, declared[:n]), declared[n:]
	}
	return dst
}

// ScriptRun tracks the commands of one script call.
type ScriptRun struct {
	placement *topology.Placement
	use       Use
	declared  [][]byte
	// scopes caches the scope of each database.
	scopes map[int]topology.Scope
	// adopts is set if the next key that the script uses counts as declared. anchor is that key.
	adopts bool
	anchor []byte
	// lists is set if the script has enumerated keys.
	strayed, lists bool
	// ruled holds an undeclared key that is in a declared slot only because of a rule.
	ruled []Key
	// Included collects the keys that the script has used within its scope. The caller enables this by setting it to a non-nil slice.
	Included [][]byte
}

// NewScriptRun starts tracking an EVAL, EVALSHA or FCALL. It does not retain the arguments.
func NewScriptRun(p *topology.Placement, call *Request) *ScriptRun {
	s := &ScriptRun{placement: p, use: Use{Kind: topology.AffinityScript, Keys: call.AppendKeys(nil), Script: call.Script().Name}}
	for i, key := range s.use.Keys {
		s.use.Keys[i].Name = bytes.Clone(key.Name)
		s.declared = append(s.declared, s.use.Keys[i].Name)
	}
	if len(s.use.Keys) == 0 { // without an anchor, only a database rule can route it
		s.use.Keys = []Key{{DB: call.DB}}
	}
	return s
}

// AdoptFirstKey makes the first key that a script without declared keys uses its anchor.
func (s *ScriptRun) AdoptFirstKey() {
	s.adopts, s.declared, s.use.Keys = true, nil, []Key{{DB: s.use.Keys[0].DB}}
}

// Anchor returns the key that AdoptFirstKey has found, or nil.
func (s *ScriptRun) Anchor() []byte { return s.anchor }

// Lists reports whether the script has run a command such as KEYS.
func (s *ScriptRun) Lists() bool { return s.lists }

// Access records a command of the script, and reports whether it uses keys outside the scope of the declared keys.
func (s *ScriptRun) Access(r *Request) (strays bool) {
	own := s.use.Keys[0].DB
	if _, whole := s.placement.DatabaseSlot(r.DB); whole && r.DB == own || r.DB >= topology.MaxDatabases {
		return false
	}
	keys := r.AppendKeys(nil)
	if r.listsKeys() {
		keys, s.lists = []Key{{DB: r.DB, Name: r.listedPrefix(), Prefix: true}}, true
	}
	for _, key := range keys {
		if s.adopts && len(key.Name) > 0 {
			s.adopts, s.anchor, s.declared, s.scopes = false, key.Name, [][]byte{key.Name}, nil
			s.use.Keys[0] = Key{DB: own, Name: key.Name, Prefix: key.Prefix}
		}
		if !s.includes(key) {
			s.use.Keys, strays = append(s.use.Keys, key), true
			continue
		}
		if s.Included != nil && key.DB == own && !key.Prefix && key.Name != nil {
			s.Included = append(s.Included, key.Name)
		}
		if s.ruled == nil && !slices.ContainsFunc(s.use.Keys, key.sameTag) {
			s.ruled = []Key{key}
		}
	}
	s.strayed = s.strayed || strays
	return strays
}

// includes reports whether a key is declared, or in the scope.
func (s *ScriptRun) includes(key Key) bool {
	own := s.use.Keys[0].DB
	scope, known := s.scopes[key.DB]
	if !known {
		if scope = appendScope(nil, s.placement, [2]int{own, key.DB}, s.declared); s.scopes == nil {
			s.scopes = map[int]topology.Scope{}
		}
		s.scopes[key.DB] = scope
	}
	if key.Prefix || key.Name == nil {
		return scope.IncludesAll(key.Name)
	}
	return scope.Includes(key.Name) || key.DB == own && slices.ContainsFunc(s.declared, func(name []byte) bool { return bytes.Equal(name, key.Name) })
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

// RulePrefix returns the prefix by which a RulePin places the first declared key, or "".
func (s *ScriptRun) RulePrefix() string {
	key := s.use.Keys[0]
	if _, rule := s.placement.Locate(key.DB, key.Name); rule != nil && rule.Kind == topology.RulePin && !rule.Partial() {
		for _, prefix := range rule.Prefixes {
			if bytes.HasPrefix(topology.HashTag(key.Name), []byte(prefix)) {
				return prefix
			}
		}
	}
	return ""
}

// Use returns the observation, and reports whether any command left the scope of the declared keys. s may be nil.
func (s *ScriptRun) Use() (u Use, strayed bool) {
	if s == nil {
		return u, false
	}
	return s.use, s.strayed
}
