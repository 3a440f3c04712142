package mover

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/migrate/fence"
	"codis/migrate/internal/catchup"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

var seeds = flag.Int("seeds", 12, "number of seeds of TestRandomWrites")

// TestRandomWrites checks that the target equals the source after a copy under random writes. A third server cannot be the
// reference, because it would execute SPOP, XADD * and relative TTLs differently.
func TestRandomWrites(t *testing.T) {
	resptest.EveryServer(t)
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	tr := newTrial(t, "--hash-max-listpack-entries", "8", "--zset-max-listpack-entries", "8", "--set-max-intset-entries", "8", "--stream-node-max-entries", "8")
	requireGenerators(t, tr.do(tr.from, "COMMAND").Array)
	for seed := range *seeds {
		t.Run(strconv.Itoa(seed), func(t *testing.T) {
			tr.tb = t
			tr.do(tr.from, "FLUSHALL")
			tr.do(tr.to, "FLUSHALL")
			copyUnderRandomWrites(t, tr, uint64(seed))
		})
	}
}

func templates(text string) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return r == '|' || r == '\n' })
}

// requireGenerators fails for each write command in a reply to COMMAND that is neither generated nor excluded.
func requireGenerators(t *testing.T, commands []resp.Reply) {
	for _, c := range commands {
		name := strings.ToLower(c.Array[0].Text())
		prefix := strings.ToUpper(strings.ReplaceAll(name, "|", " ")) + " "
		if slices.Contains(c.Array[2].Strings(), "write") && excluded[name] == "" &&
			!slices.ContainsFunc(templates(generators+destructive), func(s string) bool { return strings.HasPrefix(s, prefix) }) {
			t.Errorf("the write command %s has no generator", name)
		}
		requireGenerators(t, c.Array[9].Array)
	}
}

func copyUnderRandomWrites(t *testing.T, tr *trial, seed uint64) {
	ctx, w := t.Context(), newRandomWriter(tr, seed)
	limits := defaults
	limits.Big = fence.Limits{Bytes: 400 << w.random.IntN(5), Elements: 10 << w.random.IntN(4)}
	cfg := tr.config()
	cfg.Match, cfg.Limits = All, func() Limits { return limits }
	cfg.Wait = func(context.Context, int, int64) error { w.write(4); return nil } // write between any two chunks
	m := mustOpen(t, cfg)
	m.loop.Budget = catchup.MaxBudget
	// The copy continues after Finish, as after a cutover that has timed out.
	for _, step := range []func(context.Context) error{m.Run, m.CatchUp, m.CatchUp} {
		w.left = 800
		var load sync.WaitGroup
		load.Go(func() {
			for range 20 * (seed % 2) { // odd seeds also write during a chunk
				w.write(3)
			}
		})
		err := step(ctx)
		for i := 0; i < 4 && err == nil; i++ {
			w.write(40)
			err = m.CatchUp(ctx)
		}
		load.Wait()
		w.write(40)
		if err == nil {
			err = m.Finish(ctx, time.Now().Add(resptest.Patience))
		}
		// Redis 8.8 rejects its own DUMP of some streams after XDEL and trimming ("Stream listpack bad entry count").
		if errors.As(err, new(*KeyError)) && strings.Contains(err.Error(), "Bad data format") && m.source.AtLeast(8, 0) && slices.Contains(w.kinds, 'x') {
			t.Logf("this seed ends early: %v", err)
			return
		}
		if err != nil {
			t.Fatal(err)
		}
		got, want := describe(t, tr.to), describe(t, tr.from)
		for _, keys := range []map[string]string{got, want} {
			for key := range keys {
				if a, b := got[key], want[key]; a != b {
					for len(a) > 200 && len(b) > 200 && a[:200] == b[:200] {
						a, b = a[100:], b[100:]
					}
					t.Fatalf("%s differs:\n got %.400s\nwant %.400s", key, a, b)
				}
			}
		}
	}
}

// randomWriter sends random commands to the source.
type randomWriter struct {
	tb testing.TB

	mu          sync.Mutex
	client      *resp.Client
	random      *rand.Rand
	kinds       []byte
	usual, rare []string
	payload     string
	left        int // remaining number of commands
}

// newRandomWriter fills the source. Each seed uses a subset of the types and commands, because with all of them no key would keep
// one copy method for long.
func newRandomWriter(tr *trial, seed uint64) *randomWriter {
	w := &randomWriter{tb: tr.tb, client: tr.from.Client(tr.tb), random: rand.New(rand.NewPCG(seed, 26))}
	w.kinds = []byte([]string{"snplhuzegxav", "lu", "xh", "zeg", "xl", "snpav", "x"}[seed%7])
	unused := func(s string) bool {
		kind := s[strings.IndexByte(s, '@')+1]
		return seed%7 > 0 && (kind != '*' && !slices.Contains(w.kinds, kind) || w.random.IntN(3) == 0)
	}
	w.usual, w.rare = slices.DeleteFunc(templates(generators), unused), slices.DeleteFunc(templates(destructive), unused)
	w.payload = must(w.tb, w.client, "RPUSH payload a b c", "DUMP payload").Text()
	for range 3 * len(w.kinds) {
		w.send(w.fill())
	}
	w.left = 100
	w.write(100)
	return w
}

var placeholder = regexp.MustCompile(`@.|[#~%^≈]|<dump>`)

func (w *randomWriter) expand(template string) (args []string) {
	for _, field := range strings.Fields(template) {
		for arg := range strings.SplitSeq(pick(w.random, strings.Split(field, "/")), ",") {
			args = append(args, placeholder.ReplaceAllStringFunc(arg, func(p string) string {
				switch p {
				case "#", "~", "%":
					return strconv.Itoa(w.random.IntN(map[string]int{"#": 60, "~": 4, "%": 20000}[p]))
				case "^":
					return strconv.Itoa(9e9 + w.random.IntN(1000))
				case "≈":
					return "~"
				case "<dump>":
					return w.payload
				case "@*":
					p = "@" + string(pick(w.random, w.kinds))
				}
				return p[1:] + strconv.Itoa(w.random.IntN(3))
			}))
		}
	}
	return args
}

func pick[T any](r *rand.Rand, of []T) T { return of[r.IntN(len(of))] }

// fill returns commands that grow a key, often beyond the limits.
func (w *randomWriter) fill() (commands [][]string) {
	kind := pick(w.random, w.kinds)
	key := w.expand("@" + string(kind))[0]
	if w.random.IntN(2) == 0 {
		commands = append(commands, []string{"DEL", key})
	}
	for i := range 8 << w.random.IntN(7) {
		commands = append(commands, w.expand(strings.ReplaceAll(strings.ReplaceAll(fills[kind], "@", key), "!", strconv.Itoa(i+1))))
	}
	return append(commands, w.expand("XGROUP CREATE "+key+" g0 0"), w.expand("XREADGROUP GROUP g0 c0 COUNT 1# STREAMS "+key+" >"))
}

func (w *randomWriter) write(n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	var commands [][]string
	for ; n > 0 && w.left > 0; n, w.left = n-1, w.left-1 {
		switch draw := w.random.IntN(100); {
		case draw == 0:
			commands = append(commands, w.fill()...)
		case draw < 4:
			commands = append(commands, w.expand(pick(w.random, w.rare)))
		case draw < 7:
			commands = append(commands, w.expand("SELECT 0/0/0/1"))
		default:
			args := w.expand(pick(w.random, w.usual))
			if args[0][0] == 'B' { // blocking commands do not block in a transaction
				commands, args = append(commands, []string{"MULTI"}, args), []string{"EXEC"}
			}
			commands = append(commands, args)
		}
	}
	w.send(commands)
}

// send runs commands and ignores error replies such as WRONGTYPE or an unknown command, unless they indicate a broken template.
func (w *randomWriter) send(commands [][]string) {
	for i, args := range slices.Backward(commands) {
		if args[0] == "VADD" { // Redis 8.8 does not replicate the update of an element
			commands = slices.Insert(commands, i, []string{"VREM", args[1], args[len(args)-1]})
		}
	}
	replies, err := w.client.Pipeline(w.tb.Context(), commands...)
	if err != nil {
		w.tb.Error(err)
	}
	for i, r := range replies {
		if err := r.Err(); err != nil && (strings.Contains(err.Error(), "syntax") || strings.Contains(err.Error(), "number of arguments")) {
			w.tb.Errorf("%q: %v", commands[i], err)
		}
	}
}

// describe returns the observable state of every key.
func describe(tb testing.TB, s *resptest.Server) map[string]string {
	c, all := s.Client(tb), map[string]string{}
	for _, db := range []string{"0", "1"} {
		for _, key := range must(tb, c, "SELECT "+db, "KEYS *").Strings() {
			if fence.IsReserved([]byte(key)) {
				continue
			}
			reads := [][]string{{"PEXPIRETIME", key}, {"DEBUG", "DIGEST-VALUE", key}}
			kind := must(tb, c, "TYPE "+key).Text()
			switch kind {
			case "hash":
				names := slices.Sorted(slices.Values(must(tb, c, "HKEYS "+key).Strings()))
				reads = append(reads, append([]string{"HPEXPIRETIME", key, "FIELDS", strconv.Itoa(len(names))}, names...))
			case "stream":
				reads = append(reads, []string{"XINFO", "STREAM", key, "FULL", "COUNT", "0"})
			case "array":
				reads = append(reads, []string{"ARNEXT", key})
			case "vectorset": // a vector set's digest covers its randomized graph
				reads = reads[:1]
				for i := range 60 {
					reads = append(reads, []string{"VEMB", key, strconv.Itoa(i)}, []string{"VGETATTR", key, strconv.Itoa(i)})
				}
			}
			replies, err := c.Pipeline(tb.Context(), reads...)
			if err != nil {
				tb.Fatal(err)
			}
			all[db+":"+key] = kind + flatten(resp.Reply{Array: replies})
		}
	}
	return all
}

// flatten prints a reply, without the fields of XINFO that describe the encoding, statistics or times.
func flatten(r resp.Reply) string {
	if len(r.Array) == 0 {
		return fmt.Sprintf("%s/%d", r.Str, r.Int)
	}
	var items []string
	for i := 0; i < len(r.Array); i++ {
		switch string(r.Array[i].Str) {
		case "radix-tree-keys", "radix-tree-nodes", "seen-time", "active-time", "iids-added", "iids-duplicates", "entries":
			i++
			continue
		case "consumers": // a consumer created by an empty read is not always replicated
			r.Array[i+1].Array = slices.DeleteFunc(r.Array[i+1].Array, func(c resp.Reply) bool {
				return c.Array[1].Str[0] == 'c' && len(c.Array[len(c.Array)-1].Array) == 0
			})
		case "pending":
			for _, e := range r.Array[i+1].Array {
				e.Array[len(e.Array)-2] = resp.Reply{} // blank out the delivery time
			}
		}
		items = append(items, flatten(r.Array[i]))
	}
	return fmt.Sprint(items)
}
