package command

import (
	"bytes"
	"cmp"
	"slices"
	"strings"
	"sync"

	"codis/router/resp"
)

// AppendCommandReply appends the RESP3 reply to COMMAND or one of its subcommands. It lists only the commands that the proxy
// supports, so that clients can discover them. GETKEYS works for every command in the table.
func AppendCommandReply(dst []byte, args [][]byte) []byte {
	return (*Catalog)(nil).AppendReply(dst, args)
}

// AppendReply is like AppendCommandReply, but includes the learned commands.
func (k *Catalog) AppendReply(dst []byte, args [][]byte) []byte {
	c := Lookup([]byte("command")).Resolve(args)
	if c == nil {
		return AppendUnknown(dst, args)
	}
	if !c.CheckArity(len(args)) {
		return c.AppendArityError(dst)
	}
	if limit := 2 * len(all); len(args) > limit && (c.Name == "command|info" || c.Name == "command|docs") { // each name adds kilobytes to the reply
		return resp.AppendError(dst, "ERR too many command names; omit them to get all commands")
	}
	switch c.Name {
	case "command|count":
		return resp.AppendInt(dst, int64(len(supported(k.topLevel()))))
	case "command|info":
		return k.appendInfos(dst, args[2:])
	case "command|docs":
		return k.appendDocs(dst, args[2:])
	case "command|list":
		return k.appendList(dst, args[2:])
	case "command|getkeys":
		return k.appendGetKeys(dst, getKeysRequest{request: args[2:]})
	case "command|getkeysandflags":
		return k.appendGetKeys(dst, getKeysRequest{request: args[2:], flags: true})
	case "command|help":
		return AppendHelp(dst, c)
	}
	return k.appendAll(dst, resp.AppendArray, everyInfo(), (*Command).appendInfo)
}

// everyInfo and everyDoc cache the large replies to COMMAND and COMMAND DOCS, which some client libraries request on every start.
var (
	everyInfo = sync.OnceValue(func() []byte { return appendEach(nil, resp.AppendArray, supported(all), (*Command).appendInfo) })
	everyDoc  = sync.OnceValue(func() []byte { return appendEach(nil, resp.AppendMap, supported(all), (*Command).appendDoc) })
)

// appendAll appends the reply for the built-in commands, extended by the learned ones.
func (k *Catalog) appendAll(dst []byte, header func([]byte, int) []byte, builtIn []byte, element func(*Command, []byte) []byte) []byte {
	commands := supported(k.topLevel())
	dst = append(header(dst, len(commands)), builtIn[bytes.IndexByte(builtIn, '\n')+1:]...)
	for _, c := range commands {
		if c.Flags.Has(FlagLearned) {
			dst = element(c, dst)
		}
	}
	return dst
}

// appendEach appends an array or map with an element for each command.
func appendEach(dst []byte, header func([]byte, int) []byte, commands []*Command, element func(*Command, []byte) []byte) []byte {
	dst = header(dst, len(commands))
	for _, c := range commands {
		dst = element(c, dst)
	}
	return dst
}

func supported(commands []*Command) []*Command {
	return slices.DeleteFunc(slices.Clone(commands), func(c *Command) bool { return !c.Supported() })
}

// find returns the row for a name in the form of COMMAND INFO, such as "config|get". It returns nil unless the command is
// supported.
func (k *Catalog) find(name []byte) *Command {
	container, sub, isSub := bytes.Cut(name, []byte{'|'})
	c := cmp.Or(Lookup(container), k.named(container))
	if c != nil && isSub {
		if c.Subs == nil {
			return nil
		}
		c = k.Find([][]byte{container, sub})
	}
	if c == nil || !c.Supported() {
		return nil
	}
	return c
}

// appendInfos appends the reply to COMMAND INFO, with a null for each unsupported name.
func (k *Catalog) appendInfos(dst []byte, names [][]byte) []byte {
	if len(names) == 0 {
		return k.appendAll(dst, resp.AppendArray, everyInfo(), (*Command).appendInfo)
	}
	dst = resp.AppendArray(dst, len(names))
	for _, name := range names {
		if c := k.find(name); c != nil {
			dst = c.appendInfo(dst)
		} else {
			dst = resp.AppendNull(dst)
		}
	}
	return dst
}

// appendInfo appends a command's ten-field entry in the reply to COMMAND.
func (c *Command) appendInfo(dst []byte) []byte {
	dst = resp.Append(resp.AppendArray(dst, 10), c.Name, c.Arity)
	dst = appendNames(dst, serverFlagNames[:], uint64(c.Flags&serverFlags))
	dst = resp.Append(dst, c.First, c.Last, c.Step)
	dst = appendStatusSet(dst, strings.Fields(c.info.acl))
	dst = resp.AppendStrings(resp.AppendSet(dst, len(c.info.tips)), c.info.tips...)
	dst = resp.AppendSet(dst, len(c.specs))
	for i := range c.specs {
		dst = c.specs[i].appendReply(dst)
	}
	subs := supported(c.Subs)
	if len(subs) == 0 {
		return resp.AppendSet(dst, 0) // Redis sends an empty set here, not an array
	}
	return appendEach(dst, resp.AppendArray, subs, (*Command).appendInfo)
}

// appendReply appends the key spec as a map.
func (s *keySpec) appendReply(dst []byte) []byte {
	if s.notes == "" {
		dst = resp.AppendMap(dst, 3)
	} else {
		dst = resp.Append(resp.AppendMap(dst, 4), "notes", s.notes)
	}
	dst = appendNames(resp.Append(dst, "flags"), keyFlagNames[:], uint64(s.flags))
	var begin, find resp.Map
	switch s.begin {
	case beginIndex:
		begin = resp.Map{"index", s.pos}
	case beginKeyword:
		begin = resp.Map{"keyword", s.keyword, "startfrom", s.from}
	}
	switch s.find {
	case findRange:
		find = resp.Map{"lastkey", s.lastKey, "keystep", s.step, "limit", s.limit}
	case findKeynum:
		find = resp.Map{"keynumidx", s.numIdx, "firstkey", s.firstIn, "keystep", s.step}
	}
	dst = resp.Append(dst, "begin_search", resp.Map{"type", beginNames[s.begin], "spec", begin})
	return resp.Append(dst, "find_keys", resp.Map{"type", findNames[s.find], "spec", find})
}

func appendStatusSet(dst []byte, members []string) []byte {
	dst = resp.AppendSet(dst, len(members))
	for _, member := range members {
		dst = resp.AppendSimple(dst, member)
	}
	return dst
}

// appendDocs appends the reply to COMMAND DOCS. It omits unsupported names, as Redis omits unknown ones.
func (k *Catalog) appendDocs(dst []byte, names [][]byte) []byte {
	if len(names) == 0 {
		return k.appendAll(dst, resp.AppendMap, everyDoc(), (*Command).appendDoc)
	}
	var found []*Command
	for _, name := range names {
		if c := k.find(name); c != nil {
			found = append(found, c)
		}
	}
	return appendEach(dst, resp.AppendMap, found, (*Command).appendDoc)
}

// appendDoc appends a command's name and documentation, without the "arguments" and "history" fields (see DESIGN.md).
func (c *Command) appendDoc(dst []byte) []byte {
	docFlags := c.info.docFlags()
	texts := nonEmpty("summary", c.info.summary, "since", c.info.since, "group", c.info.group, "complexity", c.info.complexity)
	deprecation := nonEmpty("deprecated_since", c.info.deprecatedSince, "replaced_by", c.info.replacedBy)
	subs := supported(c.Subs)
	fields := (len(texts)+len(deprecation))/2 + min(len(docFlags), 1) + min(len(subs), 1)
	dst = resp.AppendMap(resp.Append(dst, c.Name), fields)
	dst = resp.AppendStrings(dst, texts...)
	if len(docFlags) > 0 {
		dst = appendStatusSet(resp.Append(dst, "doc_flags"), docFlags)
	}
	dst = resp.AppendStrings(dst, deprecation...)
	if len(subs) > 0 {
		dst = resp.AppendBulkString(dst, "subcommands")
		dst = appendEach(dst, resp.AppendMap, subs, (*Command).appendDoc)
	}
	return dst
}

func (i *info) docFlags() (flags []string) {
	if i.deprecatedSince != "" {
		flags = append(flags, "deprecated")
	}
	if i.syscmd {
		flags = append(flags, "syscmd")
	}
	return flags
}

// nonEmpty returns the name-value pairs that have a value.
func nonEmpty(pairs ...string) (kept []string) {
	for pair := range slices.Chunk(pairs, 2) {
		if pair[1] != "" {
			kept = append(kept, pair...)
		}
	}
	return kept
}

// appendList appends the reply to COMMAND LIST [FILTERBY MODULE|ACLCAT|PATTERN value].
func (k *Catalog) appendList(dst []byte, filter [][]byte) []byte {
	keep := func(*Command) bool { return true }
	if len(filter) > 0 {
		if len(filter) != 3 || !OptionIs(filter[0], "filterby") {
			return resp.AppendError(dst, string(ErrSyntax))
		}
		switch value := filter[2]; {
		case OptionIs(filter[1], "module"):
			keep = func(*Command) bool { return false } // the table does not record module names
		case OptionIs(filter[1], "aclcat"):
			category := "@" + OptionName(value)
			keep = func(c *Command) bool { return hasWord(c.info.acl, category) }
		case OptionIs(filter[1], "pattern"):
			keep = func(c *Command) bool { return globFold(string(value), c.Name) }
		default:
			return resp.AppendError(dst, string(ErrSyntax))
		}
	}
	var names []string
	for _, c := range supported(k.topLevel()) {
		for _, row := range append([]*Command{c}, supported(c.Subs)...) {
			if keep(row) {
				names = append(names, row.Name)
			}
		}
	}
	return resp.Append(dst, names)
}

func hasWord(words, want string) bool {
	for word := range strings.FieldsSeq(words) {
		if word == want {
			return true
		}
	}
	return false
}

// getKeysRequest is a COMMAND GETKEYS request, or GETKEYSANDFLAGS if flags is set.
type getKeysRequest struct {
	request [][]byte
	flags   bool
}

func (k *Catalog) appendGetKeys(dst []byte, q getKeysRequest) []byte {
	c := k.Find(q.request)
	switch {
	case c == nil:
		return resp.AppendError(dst, "ERR Invalid command specified")
	case !c.HasKeys():
		return resp.AppendError(dst, "ERR The command has no key arguments")
	case !c.CheckArity(len(q.request)):
		return resp.AppendError(dst, "ERR Invalid number of arguments specified for command")
	}
	keys, err := c.AppendKeys(nil, q.request)
	if err != nil && !c.Flags.Has(FlagNoMandatoryKeys) {
		return resp.AppendError(dst, string(ErrNoKeys))
	}
	dst = resp.AppendArray(dst, len(keys))
	for i, key := range keys {
		if q.flags {
			dst = resp.AppendArray(dst, 2)
		}
		dst = resp.AppendBulk(dst, q.request[key])
		if q.flags {
			dst = appendNames(dst, keyFlagNames[:], uint64(c.keyFlags(q.request, i)))
		}
	}
	return dst
}

// AppendHelp appends the reply to a container's HELP, which lists the supported subcommands. c is the row of the HELP subcommand.
func AppendHelp(dst []byte, c *Command) []byte {
	name := container(c.Name)
	parent := Lookup([]byte(name))
	subs := supported(parent.Subs)
	dst = resp.AppendArray(dst, 1+2*len(subs))
	dst = resp.AppendSimple(dst, strings.ToUpper(name)+" <subcommand> [<arg> [value] [opt] ...]. Subcommands are:")
	for _, sub := range subs {
		if sub != c {
			dst = appendHelpEntry(dst, sub, sub.info.summary)
		}
	}
	return appendHelpEntry(dst, c, "Prints this help.")
}

func appendHelpEntry(dst []byte, sub *Command, text string) []byte {
	dst = resp.AppendSimple(dst, strings.ToUpper(sub.Name[len(container(sub.Name))+1:]))
	return resp.AppendSimple(dst, "    "+text)
}
