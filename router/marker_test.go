package router

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"codis/router/command"
	"codis/router/internal/merge"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// lineBreaks add replies, swallow the next ones, imitate a rejected marker or a push, or are not RESP at all.
var lineBreaks = []string{"a\r\n- eggs", "a\r\n$4\r\nevil\r\n+b", "a\r\n*9\r\n+b", "a\r\n$99999\r\nb", "BUSY a\r\n-BUSY b\r\n+c", "a\nb", "a\r\n>1\r\n+b", "a\r\n"}

// connectionKinds are the commands that put a client on each kind of shared connection.
var connectionKinds = map[string][]string{"RESP2": nil, "RESP3": {"HELLO 3"}, "tracked": {"HELLO 3", "CLIENT TRACKING ON"}}

func dialKind(t *testing.T, r *Router, kind string) *wire {
	w := dialWire(t, r)
	for _, line := range connectionKinds[kind] {
		w.do(strings.Fields(line)...)
	}
	return w
}

// startReader checks until the end of the test that a client gets its own values, and nothing else.
func startReader(t *testing.T, r *Router, kind string) {
	w := dialKind(t, r, kind)
	w.wantPart("OK", "MSET reader:0 0 reader:1 1 reader:2 2")
	_ = w.conn.SetDeadline(time.Now().Add(10 * time.Minute))
	var stop atomic.Bool
	var running sync.WaitGroup
	running.Go(func() {
		for !stop.Load() && say(w.conn, "GET reader:0\r\nGET reader:1\r\nGET reader:2\r\n") {
			for i := range 3 {
				if got, err := w.readErr(); err != nil || got.Text() != fmt.Sprint(i) {
					t.Errorf("GET reader:%d: got %s %q, %v", i, got.Kind, got.Text(), err)
					return
				}
			}
		}
	})
	t.Cleanup(func() { stop.Store(true); running.Wait() })
}

// wantInStep sends a command alone and in a transaction, each followed by a read. It returns the first reply.
func (w *wire) wantInStep(args ...string) string {
	w.tb.Helper()
	const read = "STRLEN reader:1\r\nGET reader:2\r\n"
	w.send(frameOf(args...) + read + "MULTI\r\n" + frameOf(args...) + "EXEC\r\n" + read)
	var got []string
	for len(got) < 8 {
		if reply := w.read(); !strings.HasPrefix(reply, invalidationStart) {
			got = append(got, reply)
		}
	}
	if want := ":1\r\n" + bulk("2"); got[1]+got[2] != want || got[6]+got[7] != want {
		w.tb.Fatalf("%.300q: got %.300q", args, got)
	}
	return got[0]
}

// textRequests put their last argument into an error or a status.
var textRequests = [][]string{
	{"EVAL", "error('not a number: ' .. ARGV[1])", "0", "x"},
	{"EVAL", "error({err = ARGV[1]})", "1", "k", "x"},
	{"EVAL", "redis.call('set', KEYS[1] .. ARGV[1], 1) error(ARGV[2])", "1", "{k}", "y", "x"},
	{"EVAL", "return {{ok = ARGV[1]}, {err = ARGV[1]}, {big_number = ARGV[1]}}", "0", "x"},
	{"EVAL", "error({err = 'computed' .. string.char(13, 10) .. '+b'})", "0", "x"},
	{"EVAL", "#!lua flags=\"a\\r\\n+b\"\nreturn 1", "0", "x"},
	{"FCALL", "raise", "0", "x"},
	{"FUNCTION", "LIST", "x"},
}

func TestLineBreaksAffectOnlyTheSender(t *testing.T) {
	resptest.EveryServer(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	for kind := range connectionKinds {
		for _, setting := range [][]string{nil, {"flush-commands", "no"}, {"durability-replicas", "1", "durability-timeout", "10ms"}} {
			t.Run(fmt.Sprint(kind, setting), func(t *testing.T) {
				if slices.Contains(setting, "durability-replicas") {
					resptest.Long(t)
				}
				r, _ := newCluster(t, 1, Config{Loops: 1})
				startReader(t, r, kind)
				w := dialKind(t, r, kind)
				w.wantPart("lib", "FUNCTION LOAD", "#!lua name=lib\nredis.register_function('raise', function(_, args) error({err = args[1]}) end)")
				r.SetState(withSettings(t, r.state, setting...))
				for _, args := range textRequests {
					for _, text := range lineBreaks {
						if got := w.wantInStep(append(slices.Clone(args[:len(args)-1]), text)...); got[0] != '-' && got[0] != '*' {
							t.Errorf("%q with %q: got %q", args, text, got)
						}
					}
				}
			})
		}
	}
}

// everyRequest returns valid requests for all commands with keys, and one with placeholders for every other command that keeps the
// connection's mode and the readers' keys.
func everyRequest(t *testing.T) (all [][]string) {
	examples, err := os.ReadFile("command/testdata/examples.txt")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(examples)) {
		if line, _, _ = strings.Cut(line, "=>"); len(line) > 1 && line[0] != '#' {
			all = append(all, strings.Fields(line))
		}
	}
	for cmd := range command.All() {
		args := strings.Split(cmd.Name, "|")
		for len(args) < max(cmd.Arity, -cmd.Arity) {
			args = append(args, "1")
		}
		if !cmd.HasKeys() && !cmd.Flags.Has(command.FlagActsInMulti) && !strings.HasSuffix(cmd.Name, "subscribe") && cmd.Name != "auth" {
			all = append(all, args)
		}
	}
	return append(all, textRequests...)
}

func TestLineBreaksInEveryArgument(t *testing.T) {
	resptest.EveryServer(t)
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	for kind := range connectionKinds {
		t.Run(kind, func(t *testing.T) {
			r, _ := newCluster(t, 1, Config{Loops: 1}, "dump-restore", "yes")
			startReader(t, r, kind)
			w, turn := dialKind(t, r, kind), 0
			for _, valid := range everyRequest(t) {
				if cmd := command.Lookup([]byte(valid[0])); cmd.Policy == command.PolicyBlock && strings.HasSuffix(cmd.Name, "mpop") {
					valid[1] = "0.001"
				} else if cmd.Policy == command.PolicyBlock {
					valid[len(valid)-1] = "0.001"
				} else if at := slices.IndexFunc(valid, func(arg string) bool { return strings.EqualFold(arg, "block") }); at > 0 && at+1 < len(valid) {
					valid[at+1] = "1"
				}
				for at := range len(valid) + 1 {
					args := slices.Replace(slices.Clone(valid), at, min(at+1, len(valid)), lineBreaks[turn%len(lineBreaks)])
					w.wantInStep(args...)
					turn++
				}
			}
		})
	}
}

func TestRejectedMarkerKeepsTheConnection(t *testing.T) {
	resptest.EveryServer(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	r, servers := newCluster(t, 1, Config{Loops: 1})
	w, direct, admin := dialWire(t, r), dialAddr(t, servers[0].Addr), dialAddr(t, servers[0].Addr)
	w.wantPart("OK", "MSET reader:1 1 reader:2 2")
	w.wantReply(":1\r\n", "EVAL", "return 1", "0")
	admin.wantPart("OK", "CONFIG SET busy-reply-threshold 1")
	direct.send(frameOf("EVAL", "while true do end", "0"))
	resptest.WaitFor(t, "a busy server", func() bool { return strings.HasPrefix(admin.do("PING"), "-BUSY") })
	for range 3 {
		w.send(strings.Repeat(frameOf("EVAL", "return 1", "0")+"GET k\r\n", 2))
		for range 4 {
			w.wantNextPrefix("-BUSY")
		}
	}
	admin.wantPart("OK", "SCRIPT KILL")
	direct.read()
	w.wantReply(":1\r\n", "EVAL", "return 1", "0")
	admin.wantPart("OK", "CONFIG SET busy-reply-threshold 60000")
	admin.wantPart("OK", "CONFIG RESETSTAT")
	w.wantReply(":1\r\n", "EVAL", "return 1", "0")
	w.wantReply(okText, "SET", "k", lineBreaks[0])
	admin.wantPart("total_error_replies:0\r\n", "INFO stats")
	admin.wantPart("cmdstat_echo:calls=1,", "INFO commandstats")

	admin.wantPart("OK", "ACL SETUSER default -echo")
	dialKind(t, r, "RESP3").wantInStep("FUNCTION", "LIST", lineBreaks[1])
}

// The replies may arrive in any pieces.
func TestMarkedRepliesAtEverySplit(t *testing.T) {
	t.Parallel()
	for _, reply := range []string{":1\r\n", bulk(strings.Repeat("x", 300)), "+a\r\n*9\r\n+b\r\n", "-a\r\n$999\r\nb\r\n", "", ":1\r\n:2\r\n"} {
		for size := 1; size < len(reply)+30; size++ {
			l, _ := newSinkLoop(t)
			b := l.servers[0].conns[0]
			var got []string
			note := func(reply []byte) { got = append(got, string(reply)) }
			marker := b.request([]byte(frameOf("EVAL", "", "0")), note).marker
			b.request([]byte(frameOf("GET", "k")), note)
			l.flush()
			for piece := range slices.Chunk([]byte(reply+bulk(string(marker.append(nil)))+bulk("v")), size) {
				feed(b, piece)
			}
			_, n, _ := resp.ParseReply([]byte(reply))
			if valid := n > 0 && n == len(reply); len(got) != 2 || got[1] != bulk("v") || valid && got[0] != reply || !valid && got[0][0] != '-' {
				t.Fatalf("%q in pieces of %d: got %q", reply, size, got)
			}
		}
	}
}

func TestOversizedMarkedReplyIsDropped(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	r, _ := newCluster(t, 1, Config{Loops: 1}, "node-memory-limit", "16mb")
	startReader(t, r, "RESP2")
	for _, script := range []string{"return %s", "return {%s}"} {
		if got := dialKind(t, r, "RESP2").wantInStep("EVAL", fmt.Sprintf(script, "string.rep(string.rep('x', 1e4), 2e3)"), "0"); got != merge.DroppedText {
			t.Errorf("%s: got %.100q", script, got)
		}
	}
}

func TestInternalClientStaysInStep(t *testing.T) {
	resptest.EveryServer(t)
	t.Parallel()
	server := resptest.StartRedis(t)
	for _, args := range textRequests {
		for _, text := range lineBreaks[:2] {
			request := append(slices.Clone(args[:len(args)-1]), text)
			if got, err := server.Client(t).Pipeline(t.Context(), request, []string{"ECHO", "own"}); err == nil && got[1].Text() != "own" {
				t.Errorf("%q in a pipeline: ECHO got %q", request, got[1].Text())
			}
			c := server.Client(t)
			_, _ = c.Do(t.Context(), request...)
			if got, err := c.Do(t.Context(), "ECHO", "own"); got.Kind != resp.KindNone && got.Text() != "own" {
				t.Errorf("after %q: ECHO got %q, %v", request, got.Text(), err)
			}
		}
	}
}
