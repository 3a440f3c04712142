package command

import (
	"context"
	"strings"
	"testing"

	"codis/router/resp"
	"codis/router/resp/resptest"
)

// example is a line of testdata/examples.txt.
type example struct {
	line    string
	request [][]byte
	keys    []string // the expected keys, listed after =>
	written bool
}

func readExamples(tb testing.TB) (examples []example) {
	tb.Helper()
	text := resptest.ReadFile(tb, "testdata/examples.txt")
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		request, keys, written := strings.Cut(line, "=>")
		examples = append(examples, example{line, arguments(request), strings.Fields(keys), written})
	}
	return examples
}

// arguments splits a request at white space. Two double quotes denote an empty argument.
func arguments(request string) [][]byte { return unquoted(strings.Fields(request)) }

func unquoted(texts []string) (args [][]byte) {
	for _, arg := range texts {
		if arg == `""` {
			arg = ""
		}
		args = append(args, []byte(arg))
	}
	return args
}

func resolve(tb testing.TB, args [][]byte) *Command {
	tb.Helper()
	c := Lookup(args[0])
	if c != nil {
		c = c.Resolve(args)
	}
	if c == nil {
		tb.Fatalf("%s: unknown command", args[0])
	}
	return c
}

// TestKeysMatchServer compares the keys and key flags of every example with a real server's.
func TestKeysMatchServer(t *testing.T) {
	resptest.Reference(t)
	client := newServer(t)
	for _, e := range readExamples(t) {
		c := resolve(t, e.request)
		if !c.CheckArity(len(e.request)) {
			t.Errorf("%s: wrong number of arguments", e.line)
			continue
		}
		keys, err := c.AppendKeys(nil, e.request)
		if err != nil {
			t.Errorf("%s: %v", e.line, err)
			continue
		}
		if e.written {
			if got := keyTexts(e.request, keys); strings.Join(got, " ") != strings.Join(e.keys, " ") {
				t.Errorf("%s: keys %q", e.line, got)
			}
			continue
		}
		query := append([][]byte{[]byte("COMMAND"), []byte("GETKEYSANDFLAGS")}, e.request...)
		want, err := client.DoBytes(context.Background(), query...)
		if err != nil {
			t.Errorf("%s: the server: %v", e.line, err)
			continue
		}
		got := resptest.Parse(t, AppendCommandReply(nil, query))
		if show(got) != show(want) {
			t.Errorf("%s:\n got %s\nwant %s", e.line, show(got), show(want))
		}
	}
}

// TestEveryKeyedCommandHasExample ensures that TestKeysMatchServer covers every command with keys.
func TestEveryKeyedCommandHasExample(t *testing.T) {
	seen := make(map[*Command]bool)
	for _, e := range readExamples(t) {
		seen[resolve(t, e.request)] = true
	}
	for c := range All() {
		if c.HasKeys() && !seen[c] {
			t.Errorf("%s has no line in testdata/examples.txt", c.Name)
		}
	}
}

func keyTexts(request [][]byte, keys []int) []string {
	texts := make([]string, len(keys))
	for i, key := range keys {
		texts[i] = string(request[key])
	}
	return texts
}

// show formats a reply, including the kind of each element.
func show(r resp.Reply) string {
	kind := ""
	switch r.Kind {
	case resp.KindArray:
	case resp.KindMap, resp.KindSet:
		kind = r.Kind.String()
	default:
		return r.Kind.String() + ":" + r.Text()
	}
	parts := make([]string, len(r.Array))
	for i, part := range r.Array {
		parts[i] = show(part)
	}
	return kind + "[" + strings.Join(parts, ", ") + "]"
}
