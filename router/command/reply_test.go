package command

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"codis/router/resp"
	"codis/router/resp/resptest"
)

// reply returns the proxy's decoded reply to COMMAND with the given arguments.
func reply(tb testing.TB, args ...string) resp.Reply {
	tb.Helper()
	request := [][]byte{[]byte("COMMAND")}
	for _, arg := range args {
		request = append(request, []byte(arg))
	}
	return resptest.Parse(tb, AppendCommandReply(nil, request))
}

// newServer starts a server and connects with RESP3, whose replies carry more type information.
func newServer(tb testing.TB) *resp.Client {
	tb.Helper()
	client := resptest.StartRedis(tb).Client(tb)
	resptest.Do(tb, client, "HELLO", "3")
	return client
}

func query(tb testing.TB, client *resp.Client, args ...string) resp.Reply {
	tb.Helper()
	r, err := client.Do(context.Background(), append([]string{"COMMAND"}, args...)...)
	if refusal := (*resp.ServerError)(nil); errors.As(err, &refusal) {
		return resp.Reply{Kind: resp.KindError, Str: []byte(refusal.Text)}
	} else if err != nil {
		tb.Fatal(err)
	}
	return r
}

// TestCommandInfoMatchesServer compares each entry of COMMAND with a real server's, ignoring unsupported subcommands.
func TestCommandInfoMatchesServer(t *testing.T) {
	resptest.Reference(t)
	want := make(map[string]resp.Reply)
	for _, element := range query(t, newServer(t)).Array {
		name := element.Array[0].Text()
		element.Array[9] = supportedOnly(element.Array[9], 1)
		for _, row := range append([]resp.Reply{element}, element.Array[9].Array...) {
			if arity, ok := newerArities[row.Array[0].Text()]; ok {
				row.Array[1] = resptest.Parse(t, resp.AppendInt(nil, int64(arity)))
			}
		}
		want[name] = element
	}
	compared := 0
	for _, element := range reply(t).Array {
		name := element.Array[0].Text()
		one := reply(t, "INFO", strings.ToUpper(name))
		if got := show(one); got != "["+show(element)+"]" {
			t.Errorf("COMMAND INFO %s is not what COMMAND says: %s", name, got)
		}
		server, known := want[name]
		if !known {
			continue
		}
		// Ignore subcommands that only newer servers have.
		element.Array[9] = knownOnly(element.Array[9], server.Array[9])
		if show(element) != show(server) {
			t.Errorf("%s:\n got %s\nwant %s", name, show(element), show(server))
		}
		compared++
	}
	if compared < 170 {
		t.Errorf("only %d commands were compared", compared)
	}
}

// TestCommandDocsMatchServer compares COMMAND DOCS with a real server's, ignoring the omitted fields.
func TestCommandDocsMatchServer(t *testing.T) {
	resptest.Reference(t)
	want := make(map[string]resp.Reply)
	server := query(t, newServer(t), "DOCS")
	for i := 0; i < len(server.Array); i += 2 {
		want[server.Array[i].Text()] = shortDoc(server.Array[i+1])
	}
	got := reply(t, "DOCS")
	for i := 0; i < len(got.Array); i += 2 {
		name := got.Array[i].Text()
		if doc, known := want[name]; known && name != "client" && show(got.Array[i+1]) != show(doc) {
			t.Errorf("%s:\n got %s\nwant %s", name, show(got.Array[i+1]), show(doc))
		}
		if one := reply(t, "docs", name); show(one) != "map["+show(got.Array[i])+", "+show(got.Array[i+1])+"]" {
			t.Errorf("COMMAND DOCS %s: %s", name, show(one))
		}
	}
}

// shortDoc removes the fields that the proxy omits from a server's documentation entry.
func shortDoc(doc resp.Reply) resp.Reply {
	short := resp.Reply{Kind: resp.KindMap}
	for i := 0; i < len(doc.Array); i += 2 {
		value := doc.Array[i+1]
		switch doc.Array[i].Text() {
		case "arguments", "history":
			continue
		case "subcommands":
			value = supportedOnly(value, 2)
			for j := 1; j < len(value.Array); j += 2 {
				value.Array[j] = shortDoc(value.Array[j])
			}
			if len(value.Array) == 0 {
				continue
			}
		}
		short.Array = append(short.Array, doc.Array[i], value)
	}
	return short
}

// supportedOnly returns the supported subcommands, sorted by name. Each occupies width elements, the first of which holds its name.
func supportedOnly(subs resp.Reply, width int) resp.Reply {
	var kept [][]resp.Reply
	for sub := range slices.Chunk(subs.Array, width) {
		if (*Catalog)(nil).find([]byte(nameOfReply(sub[0]))) != nil {
			kept = append(kept, sub)
		}
	}
	slices.SortFunc(kept, func(a, b []resp.Reply) int {
		return strings.Compare(nameOfReply(a[0]), nameOfReply(b[0]))
	})
	return resp.Reply{Kind: subs.Kind, Array: slices.Concat(kept...)}
}

// knownOnly returns the elements of subs whose names appear in known.
func knownOnly(subs, known resp.Reply) resp.Reply {
	return resp.Reply{Kind: subs.Kind, Array: slices.DeleteFunc(subs.Array, func(sub resp.Reply) bool {
		return !slices.ContainsFunc(known.Array, func(k resp.Reply) bool { return nameOfReply(k) == nameOfReply(sub) })
	})}
}

func nameOfReply(r resp.Reply) string {
	if r.Kind == resp.KindArray {
		return r.Array[0].Text()
	}
	return r.Text()
}

// TestCommandRepliesMatchServer compares errors and single-command replies, which must match exactly.
func TestCommandRepliesMatchServer(t *testing.T) {
	resptest.Reference(t)
	client := newServer(t)
	for _, line := range []string{
		"FOO", "COUNT x", "LIST x", "LIST FILTERBY", "LIST FILTERBY PATTERN", "LIST FILTERBY PATTERN a b",
		"LIST FILTERBY FOO x", "LIST FILTERBY MODULE x", "LIST FILTERBY ACLCAT @geo", "LIST FILTERBY ACLCAT nosuch",
		"LIST FILTERBY PATTERN GEOA*", "LIST FILTERBY PATTERN [g-g]e[^o-z]", "LIST FILTERBY PATTERN \\get",
		"LIST FILTERBY PATTERN CONFIG|?ET* x", "LIST FILTERBY PATTERN *|encoding", "LIST FILTERBY PATTERN zrangebys*e",
		"INFO get nosuch GET", "INFO nosuch", "INFO object|encoding OBJECT|NOSUCH get|x |", "INFO config|get|x",
		"DOCS nosuch", "DOCS nosuch nosuch",
		"GETKEYS", "GETKEYS get a b", "GETKEYS ping x", "GETKEYS object nosuch k",
		"GETKEYS memory usage", "GETKEYS spublish a b", "GETKEYS eval a x", "GETKEYS eval a 5 b",
		"GETKEYS zunion 5 a", "GETKEYS zunion x a", "GETKEYS xread a b c d", "GETKEYS migrate h 1 k 0 10 KEYS a",
		"GETKEYS migrate h 1  0 10 KEYS", "GETKEYSANDFLAGS",
		"GETKEYSANDFLAGS bitop and d a b",
	} {
		args := strings.Split(line, " ")
		if got, want := show(reply(t, args...)), show(query(t, client, args...)); got != want {
			t.Errorf("COMMAND %s:\n got %s\nwant %s", line, got, want)
		}
	}
}

// TestCommandListsWhatIsSupported checks that LIST and COUNT agree with the table and with a server's categories.
func TestCommandListsWhatIsSupported(t *testing.T) {
	client := newServer(t)
	var want []string
	top := int64(0)
	for _, c := range all {
		if !c.Supported() {
			continue
		}
		want = append(want, c.Name)
		top++
		for _, sub := range c.Subs {
			if sub.Supported() {
				want = append(want, sub.Name)
			}
		}
	}
	if got := reply(t, "LIST").Strings(); !slices.Equal(got, want) {
		t.Errorf("LIST: %q, want %q", got, want)
	}
	if got := reply(t, "COUNT").Int; got != top || int64(len(reply(t).Array)) != top {
		t.Errorf("COUNT: %d, COMMAND: %d elements, want %d", got, len(reply(t).Array), top)
	}
	for _, name := range []string{"debug", "shutdown", "acl|save", "config|rewrite"} {
		if slices.Contains(want, name) {
			t.Errorf("%s is listed, and not supported", name)
		}
	}
	known := query(t, client, "LIST").Strings()
	for _, category := range []string{"write", "geo", "DANGEROUS", "fast", "connection"} {
		server := query(t, client, "LIST", "FILTERBY", "ACLCAT", category).Strings()
		server = slices.DeleteFunc(server, func(name string) bool { return (*Catalog)(nil).find([]byte(name)) == nil })
		slices.Sort(server)
		ours := reply(t, "LIST", "FILTERBY", "ACLCAT", category).Strings()
		ours = slices.DeleteFunc(ours, func(name string) bool { return !slices.Contains(known, name) })
		slices.Sort(ours)
		if !slices.Equal(ours, server) {
			t.Errorf("category %s: %q, want %q", category, ours, server)
		}
	}
}

func TestHelp(t *testing.T) {
	for c := range All() {
		if c.Local != LocalHelp && c.Name != "command|help" {
			continue
		}
		lines := resptest.Parse(t, AppendHelp(nil, c)).Strings()
		if n := len(lines); !strings.HasPrefix(lines[0], strings.ToUpper(container(c.Name))+" <subcommand>") || lines[n-2] != "HELP" {
			t.Errorf("%s: %q", c.Name, lines)
		}
	}
	config := reply(t, "HELP").Strings()
	if !slices.Contains(config, "GETKEYS") {
		t.Errorf("COMMAND HELP: %q", config)
	}
	help := resptest.Parse(t, AppendHelp(nil, Lookup([]byte("config")).Resolve(arguments("config help")))).Strings()
	if slices.Contains(help, "REWRITE") || !slices.Contains(help, "GET") {
		t.Errorf("CONFIG HELP: %q", help)
	}
}

func TestCommandReplyIsBounded(t *testing.T) {
	for _, sub := range []string{"INFO", "DOCS"} {
		if reply := AppendCommandReply(nil, bytes.Fields([]byte("COMMAND "+sub+strings.Repeat(" client", 5000)))); reply[0] != '-' {
			t.Errorf("%s: a reply of %d bytes", sub, len(reply))
		}
	}
}
