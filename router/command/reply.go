package command

import (
	"bytes"
	"strings"
	"sync"

	"codis/router/resp"
)

// AppendCommandReply appends the reply to COMMAND and all its sub-commands
// (LocalCommand), in the form that a server sends to a RESP3 client. It lists only what
// the proxy supports, so that clients can find out what they may use. GETKEYS answers for
// every command of the table.
func AppendCommandReply(dst []byte, args [][]byte) []byte {
	c := Lookup([]byte("command")).Resolve(args)
	if c == nil {
		return AppendUnknown(dst, args)
	}
	if !c.CheckArity(len(args)) {
		return c.AppendArityError(dst)
	}
	if limit := 2 * len(all); len(args) > limit && (c.Name == "command|info" || c.Name == "command|docs") { // each name adds kilobytes
		return resp.AppendError(dst, "ERR too many command names; omit them to get all commands")
	}
	switch c.Name {
	case "command|count":
		return resp.AppendInt(dst, int64(supported()))
	case "command|info":
		return appendInfos(dst, args[2:])
	case "command|docs":
		return appendDocs(dst, args[2:])
	case "command|list":
		return appendList(dst, args[2:])
	case "command|getkeys":
		return appendGetKeys(dst, keysQuestion{request: args[2:]})
	case "command|getkeysandflags":
		return appendGetKeys(dst, keysQuestion{request: args[2:], flags: true})
	case "command|help":
		return AppendHelp(dst, c)
	}
	return append(dst, everyInfo()...)
}

// everyInfo and everyDoc are made when they are first asked for, and kept: some client
// libraries ask for one of them at each start, and they are large.
var (
	everyInfo = sync.OnceValue(func() []byte {
		reply := resp.AppendArray(nil, supported())
		for _, c := range all {
			if c.Supported() {
				reply = c.appendInfo(reply)
			}
		}
		return reply
	})
	everyDoc = sync.OnceValue(func() []byte {
		reply := resp.AppendMap(nil, supported())
		for _, c := range all {
			if c.Supported() {
				reply = c.appendDoc(reply)
			}
		}
		return reply
	})
)

// supported counts the commands that are listed, without sub-commands.
var supported = sync.OnceValue(func() (n int) {
	for _, c := range all {
		if c.Supported() {
			n++
		}
	}
	return n
})

// find returns the row of a name as COMMAND INFO takes it, "config|get" for a
// sub-command, if it is supported.
func find(name []byte) *Command {
	container, sub, isSub := bytes.Cut(name, []byte{'|'})
	c := Lookup(container)
	if c != nil && isSub {
		if c.Subs == nil {
			return nil
		}
		c = c.Resolve([][]byte{container, sub})
	}
	if c == nil || !c.Supported() {
		return nil
	}
	return c
}

// appendInfos answers COMMAND INFO. A name that is not supported gives nil.
func appendInfos(dst []byte, names [][]byte) []byte {
	if len(names) == 0 {
		return append(dst, everyInfo()...)
	}
	dst = resp.AppendArray(dst, len(names))
	for _, name := range names {
		if c := find(name); c != nil {
			dst = c.appendInfo(dst)
		} else {
			dst = resp.AppendNull(dst)
		}
	}
	return dst
}

// appendInfo appends a command's element of COMMAND's reply: ten fields.
func (c *Command) appendInfo(dst []byte) []byte {
	dst = resp.AppendArray(dst, 10)
	dst = resp.AppendBulkString(dst, c.Name)
	dst = resp.AppendInt(dst, int64(c.Arity))
	dst = appendNames(dst, serverFlagNames[:], uint64(c.Flags&serverFlags))
	dst = resp.AppendInt(dst, int64(c.First))
	dst = resp.AppendInt(dst, int64(c.Last))
	dst = resp.AppendInt(dst, int64(c.Step))
	categories := strings.Fields(c.info.acl)
	dst = resp.AppendSet(dst, len(categories))
	for _, category := range categories {
		dst = resp.AppendSimple(dst, category)
	}
	dst = resp.AppendSet(dst, len(c.info.tips))
	for _, tip := range c.info.tips {
		dst = resp.AppendBulkString(dst, tip)
	}
	dst = resp.AppendSet(dst, len(c.specs))
	for i := range c.specs {
		dst = c.specs[i].appendReply(dst)
	}
	subs := c.supportedSubs()
	if len(subs) == 0 {
		return resp.AppendSet(dst, 0) // as a server does
	}
	dst = resp.AppendArray(dst, len(subs))
	for _, sub := range subs {
		dst = sub.appendInfo(dst)
	}
	return dst
}

func (c *Command) supportedSubs() (subs []*Command) {
	for _, sub := range c.Subs {
		if sub.Supported() {
			subs = append(subs, sub)
		}
	}
	return subs
}

// appendReply appends the description of a key spec: names and values in turn.
func (s *keySpec) appendReply(dst []byte) []byte {
	if s.notes == "" {
		dst = resp.AppendMap(dst, 3)
	} else {
		dst = resp.AppendMap(dst, 4)
		dst = resp.AppendBulkString(dst, "notes")
		dst = resp.AppendBulkString(dst, s.notes)
	}
	dst = resp.AppendBulkString(dst, "flags")
	dst = appendNames(dst, keyFlagNames[:], uint64(s.flags))
	dst = appendSearch(dst, "begin_search", beginNames[s.begin])
	switch s.begin {
	case beginIndex:
		dst = appendNumbers(dst, number{"index", s.pos})
	case beginKeyword:
		dst = resp.AppendMap(dst, 2)
		dst = resp.AppendBulkString(dst, "keyword")
		dst = resp.AppendBulkString(dst, s.keyword)
		dst = resp.AppendBulkString(dst, "startfrom")
		dst = resp.AppendInt(dst, int64(s.from))
	default:
		dst = appendNumbers(dst)
	}
	dst = appendSearch(dst, "find_keys", findNames[s.find])
	switch s.find {
	case findRange:
		return appendNumbers(dst, number{"lastkey", s.lastKey}, number{"keystep", s.step}, number{"limit", s.limit})
	case findKeynum:
		return appendNumbers(dst, number{"keynumidx", s.numIdx}, number{"firstkey", s.firstIn}, number{"keystep", s.step})
	}
	return appendNumbers(dst)
}

// appendSearch appends one half of a key spec, up to its numbers.
func appendSearch(dst []byte, half, kind string) []byte {
	dst = resp.AppendBulkString(dst, half)
	dst = resp.AppendMap(dst, 2)
	dst = resp.AppendBulkString(dst, "type")
	dst = resp.AppendBulkString(dst, kind)
	return resp.AppendBulkString(dst, "spec")
}

type number struct {
	name  string
	value int
}

func appendNumbers(dst []byte, numbers ...number) []byte {
	dst = resp.AppendMap(dst, len(numbers))
	for _, n := range numbers {
		dst = resp.AppendBulkString(dst, n.name)
		dst = resp.AppendInt(dst, int64(n.value))
	}
	return dst
}

// appendDocs answers COMMAND DOCS: names and descriptions in turn. A name
// that is not supported is left out, as a server leaves out unknown ones.
func appendDocs(dst []byte, names [][]byte) []byte {
	if len(names) == 0 {
		return append(dst, everyDoc()...)
	}
	var found []*Command
	for _, name := range names {
		if c := find(name); c != nil {
			found = append(found, c)
		}
	}
	dst = resp.AppendMap(dst, len(found))
	for _, c := range found {
		dst = c.appendDoc(dst)
	}
	return dst
}

// appendDoc appends a command's name and its description, which is a server's
// without "arguments" and "history" (see DESIGN.md).
func (c *Command) appendDoc(dst []byte) []byte {
	docFlags := c.info.docFlags()
	texts := [][2]string{
		{"summary", c.info.summary}, {"since", c.info.since}, {"group", c.info.group},
		{"complexity", c.info.complexity},
	}
	deprecation := [][2]string{
		{"deprecated_since", c.info.deprecatedSince}, {"replaced_by", c.info.replacedBy},
	}
	subs := c.supportedSubs()
	fields := countTexts(texts) + countTexts(deprecation)
	if len(docFlags) > 0 {
		fields++
	}
	if len(subs) > 0 {
		fields++
	}
	dst = resp.AppendBulkString(dst, c.Name)
	dst = resp.AppendMap(dst, fields)
	dst = appendTexts(dst, texts)
	if len(docFlags) > 0 {
		dst = resp.AppendBulkString(dst, "doc_flags")
		dst = resp.AppendSet(dst, len(docFlags))
		for _, flag := range docFlags {
			dst = resp.AppendSimple(dst, flag)
		}
	}
	dst = appendTexts(dst, deprecation)
	if len(subs) > 0 {
		dst = resp.AppendBulkString(dst, "subcommands")
		dst = resp.AppendMap(dst, len(subs))
		for _, sub := range subs {
			dst = sub.appendDoc(dst)
		}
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

func countTexts(texts [][2]string) (n int) {
	for _, text := range texts {
		if text[1] != "" {
			n++
		}
	}
	return n
}

// appendTexts appends the texts that are not empty, names before values.
func appendTexts(dst []byte, texts [][2]string) []byte {
	for _, text := range texts {
		if text[1] != "" {
			dst = resp.AppendBulkString(dst, text[0])
			dst = resp.AppendBulkString(dst, text[1])
		}
	}
	return dst
}

// appendList answers COMMAND LIST [FILTERBY MODULE|ACLCAT|PATTERN value] with
// the names of commands and sub-commands.
func appendList(dst []byte, filter [][]byte) []byte {
	keep := func(*Command) bool { return true }
	if len(filter) > 0 {
		if len(filter) != 3 || !OptionIs(filter[0], "filterby") {
			return resp.AppendError(dst, string(ErrSyntax))
		}
		switch value := filter[2]; {
		case OptionIs(filter[1], "module"):
			keep = func(*Command) bool { return false } // nothing here says which module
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
	for _, c := range all {
		if !c.Supported() {
			continue
		}
		for _, row := range append([]*Command{c}, c.supportedSubs()...) {
			if keep(row) {
				names = append(names, row.Name)
			}
		}
	}
	dst = resp.AppendArray(dst, len(names))
	for _, name := range names {
		dst = resp.AppendBulkString(dst, name)
	}
	return dst
}

func hasWord(words, want string) bool {
	for word := range strings.FieldsSeq(words) {
		if word == want {
			return true
		}
	}
	return false
}

// keysQuestion is COMMAND GETKEYS, or GETKEYSANDFLAGS when flags is set.
type keysQuestion struct {
	request [][]byte
	flags   bool
}

func appendGetKeys(dst []byte, q keysQuestion) []byte {
	c := Lookup(q.request[0])
	if c != nil {
		c = c.Resolve(q.request)
	}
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

// AppendHelp appends the reply to the HELP of a container: the sub-commands that are
// supported. c is the row of that HELP (LocalHelp, or COMMAND's).
func AppendHelp(dst []byte, c *Command) []byte {
	name := container(c.Name)
	parent := Lookup([]byte(name))
	subs := parent.supportedSubs()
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
