package router

import (
	"slices"
	"strconv"
	"strings"
	"testing"

	"codis/router/resp"
	"codis/router/resp/resptest"
)

// splitLine splits a line of testdata/commands.txt into arguments.
func splitLine(tb testing.TB, line string) []string {
	tb.Helper()
	var args []string
	for line = strings.TrimSpace(line); line != ""; line = strings.TrimSpace(line) {
		if line[0] != '"' {
			arg, rest, _ := strings.Cut(line, " ")
			args, line = append(args, arg), rest
			continue
		}
		quoted, err := strconv.QuotedPrefix(line)
		if err != nil {
			tb.Fatalf("%q: %v", line, err)
		}
		arg, err := strconv.Unquote(quoted)
		if err != nil {
			tb.Fatalf("%q: %v", line, err)
		}
		args, line = append(args, arg), line[len(quoted):]
	}
	return args
}

// elements returns the sorted strings of an array reply.
func elements(tb testing.TB, reply string) []string {
	tb.Helper()
	texts := resptest.Parse(tb, reply).Strings()
	slices.Sort(texts)
	return texts
}

// TestCommandsMatchRedis compares the replies to testdata/commands.txt with a redis-server's, in both protocols.
func TestCommandsMatchRedis(t *testing.T) {
	inBothProtocols(t, func(t *testing.T, p *pair, _ *Router) {
		p.runCommands()
	})
}

func (p *pair) runCommands() {
	t := p.tb
	text := resptest.ReadFile(t, "testdata/commands.txt")
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSuffix(line, "\n")
		if line == "" || line[0] == '#' {
			continue
		}
		mark := byte(0)
		if line[0] == '~' || line[0] == '?' {
			mark, line = line[0], line[1:]
		}
		args := splitLine(t, line)
		if v := resptest.ServerVersion(t); line == "nosuch" && v.Product == "Redis" && v.AtLeast(8, 0) {
			mark = '?' // its message omits an empty list of arguments
		}
		if mark == 0 {
			p.same(args...)
			continue
		}
		got, want := p.routed.do(args...), p.plain.do(args...)
		switch {
		case mark == '?' && got[0] != want[0], mark == '~' && !slices.Equal(elements(t, got), elements(t, want)):
			t.Errorf("%q:\nrouted %q\nplain  %q", args, got, want)
		}
	}
}

// TestCommandsRefused checks that every unsupported command returns a clear error, reaches no server and leaves the connection
// open.
func TestCommandsRefused(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 2, Config{})
	w := dialWire(t, r)
	w.wantReply("+OK\r\n", "SET", "witness", "1")
	golden := resptest.ReadFile(t, "command/testdata/table.golden")
	tried := 0
	for line := range strings.Lines(string(golden)) {
		fields := strings.Fields(line)
		if len(fields) < 2 || fields[1] != "refuse" {
			continue
		}
		tried++
		args := strings.Split(fields[0], "|")
		for _, field := range fields {
			arity, isArity := strings.CutPrefix(field, "arity=")
			if n, err := strconv.Atoi(arity); isArity && err == nil {
				for len(args) < max(n, -n) {
					args = append(args, "1")
				}
			}
		}
		got := w.do(args...)
		name := strings.ToUpper(args[0])
		if !strings.HasPrefix(got, "-ERR ") || strings.Contains(got, "unknown command") ||
			!strings.Contains(strings.ToUpper(got), name) && !strings.Contains(got, "cluster support disabled") {
			t.Errorf("%q: got %q", args, got)
		}
		w.wantReply("$1\r\n1\r\n", "GET", "witness")
	}
	if tried < 60 {
		t.Errorf("only %d commands are refused: is %d bytes all of the table?", tried, len(golden))
	}
	for _, server := range servers {
		if policy := server.Setting(t, "maxmemory-policy"); policy != "noeviction" {
			t.Errorf("%s: %s", server.Addr, policy)
		}
	}
}

// TestSettingsDisableCommands covers dump-restore and flush-commands.
func TestSettingsDisableCommands(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 2, Config{})
	w := dialWire(t, r)
	w.wantReply("+OK\r\n", "MSET", "a", "1", "b", "2", "c", "3")
	if got := w.do("DUMP", "a"); got[0] != '$' {
		t.Errorf("DUMP: got %q", got)
	}
	setting(t, r, "dump-restore", "no", "flush-commands", "no")
	for _, args := range [][]string{{"DUMP", "a"}, {"RESTORE", "x", "0", "y"}} {
		w.wantReply("-ERR DUMP and RESTORE are disabled, enable them with CODIS.CONFIG SET dump-restore yes\r\n", args...)
	}
	for _, args := range [][]string{{"FLUSHALL"}, {"FLUSHDB"}, {"FLUSHALL", "ASYNC"}, {"FLUSHDB", "SYNC"}} {
		w.wantReply("-ERR FLUSHDB and FLUSHALL are disabled, enable them with CODIS.CONFIG SET flush-commands yes\r\n", args...)
	}
	w.wantReply(":3\r\n", "DBSIZE")
	w.wantReply("+OK\r\n", "SELECT", "1")
	w.wantReply("+OK\r\n", "MSET", "a", "1", "b", "2", "c", "3")
	setting(t, r, "flush-commands", "yes")
	w.wantReply("+OK\r\n", "FLUSHDB")
	w.wantReply(":0\r\n", "DBSIZE")
	w.wantReply("+OK\r\n", "SELECT", "0")
	w.wantReply(":3\r\n", "DBSIZE")
	w.wantReply("+OK\r\n", "FLUSHALL")
	w.wantReply(":0\r\n", "DBSIZE")
}

// TestCommandCommand covers the COMMAND subcommands that clients and tools use.
func TestCommandCommand(t *testing.T) {
	resptest.Reference(t)
	t.Parallel()
	p, _ := newPair(t, 1)
	for _, args := range [][]string{
		{"COMMAND", "INFO", "nosuch"},
		{"COMMAND", "GETKEYS", "MSET", "a", "1", "b", "2"},
		{"COMMAND", "GETKEYS", "GET", "a"},
		{"COMMAND", "GETKEYS", "EVAL", "x", "2", "a", "b", "c"},
		{"COMMAND", "GETKEYS", "PING", "x"},
		{"COMMAND", "GETKEYS", "nosuch", "x"},
		{"COMMAND", "GETKEYSANDFLAGS", "LMOVE", "a", "b", "LEFT", "RIGHT"},
		{"COMMAND", "LIST", "FILTERBY", "PATTERN", "nosuch*"},
		{"COMMAND", "NOSUCH"},
		{"COMMAND", "COUNT", "x"},
	} {
		p.same(args...)
	}
	parse := func(args ...string) resp.Reply {
		r, _, err := resp.ParseReply([]byte(p.routed.do(args...)))
		if err != nil || r.Err() != nil {
			t.Fatalf("%q: %v %v", args, err, r.Err())
		}
		return r
	}
	all, count := parse("COMMAND"), parse("COMMAND", "COUNT")
	if int64(len(all.Array)) != count.Int || count.Int < 200 {
		t.Errorf("COMMAND lists %d, COUNT says %d", len(all.Array), count.Int)
	}
	names := slices.DeleteFunc(parse("COMMAND", "LIST").Strings(), func(name string) bool { return strings.Contains(name, "|") })
	if int64(len(names)) != count.Int {
		t.Errorf("COMMAND LIST lists %d, COUNT says %d", len(names), count.Int)
	}
	info := parse("COMMAND", "INFO", "get", "mset")
	if got := info.Array[0].Array[:6]; got[0].Text() != "get" || got[1].Int != 2 || got[3].Int != 1 || got[4].Int != 1 || got[5].Int != 1 {
		t.Errorf("COMMAND INFO get: %v", got)
	}
	if docs := parse("COMMAND", "DOCS", "get"); len(docs.Array) != 2 || docs.Array[0].Text() != "get" {
		t.Errorf("COMMAND DOCS get: %v", docs.Strings())
	}
}
