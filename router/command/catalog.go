package command

import (
	"bytes"
	"iter"
	"maps"
	"slices"
	"strings"

	"codis/router/resp"
)

// Catalog is the built-in table plus the commands that servers have reported. It is immutable. A nil Catalog holds only the
// built-in table.
type Catalog struct {
	// learned holds the commands and subcommands that servers have reported, by Name. If one is also built in, the learned row
	// applies only to requests that the built-in arity rejects.
	learned map[string]*Command
	// added holds the top-level commands that the built-in table lacks, sorted by name.
	added  []*Command
	lastID int
}

// maxLearnedName bounds the work of looking up a name.
const maxLearnedName = 128

// Find returns the row that serves a request, or nil for an unknown command or subcommand.
func (k *Catalog) Find(args [][]byte) *Command {
	top := Lookup(args[0])
	if top == nil {
		if top = k.named(args[0]); top == nil {
			return nil
		}
	}
	c := top.Resolve(args)
	switch {
	case c == nil:
		return k.named(args[0], []byte("|"), args[1])
	case !c.CheckArity(len(args)):
		if relaxed := k.named([]byte(c.Name)); relaxed != nil {
			return relaxed
		}
	}
	return c
}

func (k *Catalog) named(parts ...[]byte) *Command {
	if k == nil || bytes.IndexByte(parts[0], '|') >= 0 {
		return nil
	}
	name := make([]byte, 0, maxLearnedName)
	for _, part := range parts {
		if len(name)+len(part) > maxLearnedName {
			return nil
		}
		for _, c := range part {
			name = append(name, lower(c))
		}
	}
	return k.learned[string(name)]
}

// All returns all rows, each followed by its subcommands.
func (k *Catalog) All() iter.Seq[*Command] { return rows(k.topLevel()) }

func (k *Catalog) topLevel() []*Command {
	if k == nil {
		return all
	}
	return slices.Concat(all, k.added)
}

// Learn returns the catalog extended by a server's RESP2 reply to COMMAND. Rows keep their IDs and are never removed: a server
// that lacks a command rejects it.
func (k *Catalog) Learn(reply resp.Reply) *Catalog {
	next := &Catalog{learned: map[string]*Command{}, lastID: len(slices.Collect(All()))}
	if k != nil {
		next.learned, next.lastID = maps.Clone(k.learned), k.lastID
	}
	for _, r := range parseRows(reply) {
		next.learn(&r)
	}
	for name, c := range next.learned {
		if Lookup([]byte(name)) == nil && !strings.Contains(name, "|") {
			next.added = append(next.added, c)
		}
	}
	sortByName(next.added)
	return next
}

func (k *Catalog) learn(r *row) {
	switch known := Lookup([]byte(r.name)); {
	case r.name == "post" || r.name == "host:" || strings.HasPrefix(r.name, "codis."): // the router handles these itself
	case known == nil:
		k.add(newCommand(r))
	case known.Policy != PolicyRoute:
	case known.Subs != nil:
		for _, sub := range newCommand(r).Subs {
			if _, found := slices.BinarySearchFunc(known.Subs, sub.Name, compareName); !found {
				k.add(sub)
			}
		}
	case known.Key != 0 && r.arity != known.Arity && -r.arity > known.Key && !r.flags.Has(FlagMovableKeys) && r.first == r.last:
		relaxed := *known
		relaxed.Arity, relaxed.Flags = r.arity, known.Flags&^FlagKeyOnly
		k.learned[r.name] = &relaxed
	}
}

func (k *Catalog) add(c *Command) {
	c.Flags |= FlagLearned
	c.completeSpecs()
	c.apply(learnedDecision(c))
	if c.Flags.Has(FlagWholeDatabase) {
		c.specs, c.Key, c.First, c.Last, c.Step = nil, 0, 0, 0, 0
	}
	for _, sub := range c.Subs {
		if k.add(sub); sub.Supported() && !c.Supported() {
			c.Policy, c.Text, c.Arity = PolicyRoute, "", -2
		}
	}
	if old := k.learned[c.Name]; old != nil {
		c.ID = old.ID
	} else if k.lastID < MaxID { // beyond MaxID, commands get no separate statistics
		k.lastID++
		c.ID = uint16(k.lastID)
	}
	k.learned[c.Name] = c
}

// completeSpecs adds the keys that well-known modules do not declare, at least in some versions.
func (c *Command) completeSpecs() {
	keys := func(from, last int) keySpec {
		return keySpec{flags: keyRO | keyAccess, begin: beginIndex, pos: from, find: findRange, lastKey: last, step: 1}
	}
	if c.First != 1 || c.Last != 1 || len(c.specs) != 1 {
		return
	}
	switch c.Name {
	case "cms.merge", "tdigest.merge": // destination numkeys source...
		c.specs = append(c.specs, keySpec{flags: keyRO | keyAccess, begin: beginIndex, pos: 2, find: findKeynum, firstIn: 1, step: 1})
		c.Key, c.Flags = 0, c.Flags|FlagMovableKeys
	case "json.mget": // key... path
		c.specs, c.Key, c.Last = []keySpec{keys(1, -2)}, 0, -2
	case "ts.createrule", "ts.deleterule": // source destination
		c.specs, c.Key, c.Last = append(c.specs, keys(2, 0)), 0, 2
	}
}

// learnedDecision returns the policy for a learned command. The command is forwarded only if its description shows that it is safe
// on a shared connection.
func learnedDecision(c *Command) decision {
	name := strings.ToUpper(strings.ReplaceAll(c.Name, "|", " "))
	// Search modules declare either an index name as the key or no key at all, and some flag administrative commands as reads.
	search := IsSearch(name)
	switch top := container(c.Name); {
	case c.Flags.Has(FlagBlocking) || c.In("@blocking"):
		return never(name, "it could block a connection that clients share")
	case name == "FT._LIST": // flagged as administrative, but read-only
	case c.Flags&(FlagAdmin|FlagPubSub|FlagNoAuth|FlagProtected) != 0, c.In("@admin"), c.In("@connection"), c.In("@pubsub"),
		c.In("@transaction"), c.In("@scripting"), top == "ft.config", top == "ft.debug", strings.HasPrefix(top, "_"):
		return never(name, runOnServer)
	case search:
	case c.HasKeys() && c.findsAllKeys():
		return decision{policy: PolicyRoute}
	case !c.HasKeys() && (!c.Flags.Has(FlagModule) && !strings.Contains(top, ".") || c.Flags&(FlagWrite|FlagReadonly) == 0):
		return never(name, runOnServer)
	}
	return decision{policy: PolicyRoute, flags: FlagWholeDatabase | FlagMaster}
}

// IsSearch reports whether a command name belongs to a search index, which can use any key of a database.
func IsSearch(name string) bool {
	name = strings.ToUpper(name)
	return strings.HasPrefix(name, "FT.") && !strings.HasPrefix(name, "FT.SUG")
}

// findsAllKeys reports whether the key specs are complete. A module that computes its keys reports only a fixed range.
func (c *Command) findsAllKeys() bool {
	movable := false
	for _, s := range c.specs {
		if s.begin == beginUnknown || s.find == findUnknown || s.flags&keyIncomplete != 0 {
			return false
		}
		movable = movable || s.begin == beginKeyword || s.find == findKeynum
	}
	return movable || !c.Flags.Has(FlagMovableKeys)
}

// Parse returns the commands in a RESP2 reply to COMMAND or COMMAND INFO, as the server describes them. They have no ID or policy.
func Parse(reply resp.Reply) (commands []*Command) {
	for _, r := range parseRows(reply) {
		commands = append(commands, newCommand(&r))
	}
	return commands
}

// parseRows parses the reply to COMMAND. Categories were added in Redis 6, and key specs and subcommands in Redis 7.
func parseRows(reply resp.Reply) (rows []row) {
	for _, one := range reply.Array {
		var f [10]resp.Reply
		if copy(f[:], one.Array) < 6 {
			continue
		}
		r := row{name: OptionName(f[0].Str), arity: int(f[1].Int), flags: Flags(bitsOf(serverFlagNames[:], f[2])),
			first: int(f[3].Int), last: int(f[4].Int), step: int(f[5].Int), subs: parseRows(f[9]),
			info: info{acl: strings.ToLower(strings.Join(f[6].Strings(), " ")), tips: f[7].Strings(), group: "module"}}
		for _, spec := range f[8].Array {
			r.specs = append(r.specs, parseSpec(spec))
		}
		if r.specs == nil && r.first > 0 {
			r.specs = []keySpec{{flags: keyRW | keyAccess | keyUpdate, begin: beginIndex, pos: r.first, find: findRange, lastKey: r.last, step: r.step}}
			if r.last >= 0 {
				r.specs[0].lastKey -= r.first
			}
		}
		rows = append(rows, r)
	}
	return rows
}

func parseSpec(spec resp.Reply) keySpec {
	begin, find := field(spec, "begin_search"), field(spec, "find_keys")
	number := func(of resp.Reply, name string) int { return int(field(field(of, "spec"), name).Int) }
	s := keySpec{
		flags: keyFlags(bitsOf(keyFlagNames[:], field(spec, "flags"))),
		begin: beginKind(max(0, slices.Index(beginNames[:], field(begin, "type").Text()))),
		find:  findKind(max(0, slices.Index(findNames[:], field(find, "type").Text()))),
		pos:   number(begin, "index"), keyword: field(field(begin, "spec"), "keyword").Text(), from: number(begin, "startfrom"),
		lastKey: number(find, "lastkey"), step: max(1, number(find, "keystep")), limit: number(find, "limit"),
		numIdx: number(find, "keynumidx"), firstIn: number(find, "firstkey"),
	}
	if s.begin == beginIndex && s.pos < 1 || s.numIdx < 0 || s.firstIn < 0 {
		s.begin = beginUnknown
	}
	return s
}

func field(pairs resp.Reply, name string) resp.Reply {
	for i := 0; i+1 < len(pairs.Array); i += 2 {
		if pairs.Array[i].Text() == name {
			return pairs.Array[i+1]
		}
	}
	return resp.Reply{}
}

func bitsOf(names []string, set resp.Reply) (bits uint64) {
	for _, name := range set.Strings() {
		if at := slices.Index(names, name); at >= 0 {
			bits |= 1 << at
		}
	}
	return bits
}
