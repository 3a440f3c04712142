package command

import (
	"cmp"
	"iter"
	"slices"
	"strings"
)

// row is a server's description of a command. Both the generated and the handwritten tables consist of rows. The function decide
// adds the routing policy.
type row struct {
	name              string
	arity             int
	flags             Flags
	first, last, step int
	specs             []keySpec
	info              info
	subs              []row
}

// info holds the fields that are used only in replies to COMMAND.
type info struct {
	acl  string // categories, separated by spaces
	tips []string

	summary, since, group, complexity string
	deprecatedSince, replacedBy       string // empty unless deprecated
	syscmd                            bool   // internal to servers
}

var (
	// all holds the commands, sorted by name. It is immutable.
	all = build()
	// byName indexes all by name.
	byName = newIndex(all)
)

// build combines the generated and handwritten rows, and applies the policies.
func build() []*Command {
	commands := make([]*Command, 0, len(generated)+len(newer)+len(codisOwn))
	for _, rows := range [][]row{generated, newer, codisOwn} {
		for i := range rows {
			commands = append(commands, newCommand(&rows[i]))
		}
	}
	sortByName(commands)
	for _, extra := range newerSubs {
		i, found := slices.BinarySearchFunc(commands, container(extra.name), compareName)
		if !found {
			panic("command: no container for " + extra.name)
		}
		commands[i].Subs = append(commands[i].Subs, newCommand(&extra))
		sortByName(commands[i].Subs)
	}
	for _, c := range commands {
		decide(c)
	}
	for c := range rows(commands) {
		if hasWord(cacheable, c.Name) {
			c.Flags |= FlagKeyOnly
		}
		if hasWord(fixedText, c.Name) {
			c.Flags |= FlagFixedText
		}
	}
	assignIDs(commands)
	return commands
}

// Every is the same as All.
func Every() iter.Seq[*Command] { return All() }

// Categories returns the command's ACL categories, such as @read.
func (c *Command) Categories() iter.Seq[string] { return strings.FieldsSeq(c.info.acl) }

// In reports whether the command is in an ACL category, such as @read.
func (c *Command) In(category string) bool { return hasWord(c.info.acl, category) }

// assignIDs numbers the commands and subcommands, starting at 1.
func assignIDs(commands []*Command) {
	id := 0
	for c := range rows(commands) {
		if id++; id > MaxID {
			panic("command: MaxID is too small")
		}
		c.ID = uint16(id)
	}
}

// rows yields the given commands, each followed by its subcommands.
func rows(commands []*Command) iter.Seq[*Command] {
	return func(yield func(*Command) bool) {
		for _, c := range commands {
			for _, c := range append([]*Command{c}, c.Subs...) {
				if !yield(c) {
					return
				}
			}
		}
	}
}

// All returns all built-in commands and subcommands in ID order.
func All() iter.Seq[*Command] { return rows(all) }

func newCommand(r *row) *Command {
	c := &Command{
		Name: r.name, Arity: cmp.Or(newerArities[r.name], r.arity), Flags: r.flags, Family: familyOf(r.info.group),
		First: r.first, Last: r.last, Step: r.step,
		specs: r.specs, info: &r.info,
	}
	c.grammar, c.extract = grammars[r.name], extractors[r.name]
	c.numkeys = numkeysErrorsOf(c)
	c.Key = onlyKey(c)
	for i := range r.subs {
		c.Subs = append(c.Subs, newCommand(&r.subs[i]))
	}
	sortByName(c.Subs)
	return c
}

// onlyKey returns the index of a command's key if every request that passes CheckArity has exactly one key at a fixed position.
// Otherwise it returns 0.
func onlyKey(c *Command) int {
	if c.extract != nil || len(c.specs) != 1 {
		return 0
	}
	s := &c.specs[0]
	simple := s.begin == beginIndex && s.find == findRange && s.lastKey == 0 &&
		s.flags&(keyNotKey|keyIncomplete) == 0
	if !simple || s.pos >= max(c.Arity, -c.Arity) {
		return 0
	}
	return s.pos
}

func sortByName(commands []*Command) {
	slices.SortFunc(commands, func(a, b *Command) int { return strings.Compare(a.Name, b.Name) })
}

func compareName(c *Command, name string) int { return strings.Compare(c.Name, name) }

// container returns the part of a subcommand's name before the '|'.
func container(name string) string {
	before, _, _ := strings.Cut(name, "|")
	return before
}
