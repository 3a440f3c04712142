package journal

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"codis/migrate/fence"
	"codis/migrate/position"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

func (r *rig) inspect(thorough bool) position.Tail {
	r.t.Helper()
	tail, err := r.Inspect(r.m, thorough)
	must(r.t, err)
	return tail
}

// TestTailMatchesWhatRedisLoads tears an AOF at random offsets. Every command increments one counter, so the loaded value shows
// where Redis has stopped.
func TestTailMatchesWhatRedisLoads(t *testing.T) {
	t.Parallel()
	r, random := newRig(t), rand.New(rand.NewPCG(1, 2))
	c, count, counts := r.server.Client(t), 0, map[int64]int{}
	for range 3 {
		counts[r.beat().Offset] = count
		for range 10 {
			n := 1 + random.IntN(3)
			resptest.Do(t, c, "EVAL", "for i=1,ARGV[1] do redis.call('INCR','n') end", "0", strconv.Itoa(n))
			count += n
		}
	}
	r.server.Kill()
	path := r.file("incr")
	whole := resptest.ReadFile(t, path)
	for round := range 25 {
		torn := append(bytes.Clone(whole[:random.IntN(len(whole))]), make([]byte, []int{0, 3, 5000}[round%3])...)
		must(t, os.WriteFile(path, torn, 0o600))
		tail := r.inspect(round%2 == 0)
		r.server.Restart(t)
		loaded, _ := strconv.Atoi(r.server.Do(t, "GET", "n"))
		if stored := position.ParseHeartbeat(r.server.Do(t, "GET", fence.HeartbeatKey)); tail.Damage != "" || tail.Partial || stored != nil && !stored.Is(tail.Heartbeat) ||
			counts[tail.Progress()[1]]+int(tail.Writes) != loaded {
			t.Fatalf("round %d: Redis has %d and %+v, the tail is %+v", round, loaded, stored, tail)
		}
		r.server.Kill()
		kept := resptest.ReadFile(t, path)
		saved, _ := filepath.Glob(filepath.Join(r.live["s1"].dir, "*.from-*"))
		for _, name := range saved {
			at, _ := strconv.Atoi(name[strings.LastIndexByte(name, '-')+1:])
			kept = append(kept[:at], resptest.ReadFile(t, name)...)
			must(t, os.Remove(name))
		}
		if !bytes.Equal(kept, torn) {
			t.Fatalf("round %d: the journal has %d of the original %d bytes", round, len(kept), len(torn))
		}
	}
}

func TestTailSurvivesRewriteAndFlush(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	h := r.beat()
	r.write("a", 4)
	r.rewrite()
	r.server.Do(t, "FLUSHALL")
	r.server.Kill()
	if tail := r.inspect(false); !h.Is(tail.Heartbeat) || tail.Writes != 5 || tail.Partial {
		t.Errorf("got %+v", tail)
	}
	must(t, os.RemoveAll(r.history))
	r.Store = openStore(t, r.cfg.Dir, r.state)
	if tail := r.inspect(false); tail.Heartbeat != nil || tail.Writes != 1 || !tail.Partial {
		t.Errorf("without the journal: got %+v", tail)
	}
}

// TestValuesAreNotMistakenForCommands stores parts of an AOF as values, as a backup tool might.
func TestValuesAreNotMistakenForCommands(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	h := r.beat()
	beat := string(resp.AppendCommandStrings(nil, "SET", fence.HeartbeatKey, h.String()))
	for _, value := range []string{beat + "*2\r\n$3\r\nDEL\r\n$99999999\r\n", "\r\n#TS:1\r\n" + beat + "garbage\x00\x00"} {
		r.server.Do(t, "APPEND", "chunk", value)
		r.write("after", 2)
		want := r.server.Do(t, "STRLEN", "chunk")
		r.server.Kill()
		if tail := r.inspect(false); tail.Damage != "" {
			t.Errorf("got %+v", tail)
		}
		r.server.Restart(t)
		r.server.Want(t, want, "STRLEN", "chunk")
	}
}

func TestDamagedFiles(t *testing.T) {
	t.Parallel()
	zero := func(path string, at int64) error {
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err == nil {
			defer f.Close()
			_, err = f.WriteAt(make([]byte, 40), at)
		}
		return err
	}
	for name, tt := range map[string]struct {
		damage   func(r *rig) error
		thorough bool
		// keys is the number of client keys that the server starts with, and kept whether its files become a kept copy.
		keys   int
		reason string
		kept   bool
	}{
		"empty base":     {damage: func(r *rig) error { return os.Truncate(r.file("base"), 0) }, reason: "has 0 of its", kept: true},
		"truncated base": {damage: func(r *rig) error { return os.Truncate(r.file("base"), 300) }, reason: "has 300 of its", kept: true},
		"hole in base":   {damage: func(r *rig) error { return zero(r.file("base"), 300) }, thorough: true, reason: "checksum", kept: true},
		"hole before the heartbeat": {damage: func(r *rig) error {
			return zero(r.file("incr"), int64(bytes.Index(resptest.ReadFile(t, r.file("incr")), []byte("b5"))))
		}, thorough: true, keys: 55, reason: "corrupt", kept: true},
		"hole after the heartbeat": {damage: func(r *rig) error {
			return zero(r.file("incr"), int64(bytes.Index(resptest.ReadFile(t, r.file("incr")), []byte("c5"))))
		}, keys: 65, reason: "corrupt", kept: true},
		"missing base":     {damage: func(r *rig) error { return os.Remove(r.file("base")) }, keys: 70},
		"missing incr":     {damage: func(r *rig) error { return os.Remove(r.file("incr")) }, keys: 70},
		"missing manifest": {damage: func(r *rig) error { return os.Remove(r.file("manifest")) }, keys: 70},
		"short manifest": {damage: func(r *rig) error {
			return os.Truncate(r.file("manifest"), int64(bytes.IndexByte(resptest.ReadFile(t, r.file("manifest")), '\n')+1))
		}, keys: 70},
		"missing directory": {damage: func(r *rig) error { return os.RemoveAll(filepath.Dir(r.file("base"))) }, keys: 70, reason: "restored"},
		"missing base and journal": {damage: func(r *rig) error {
			must(t, os.RemoveAll(r.history))
			r.Store = openStore(t, r.cfg.Dir, r.state)
			return os.Remove(r.file("base"))
		}, reason: "is missing", kept: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRig(t)
			r.write("a", 50)
			r.rewrite()
			r.Preserve(r.m)
			r.write("b", 10)
			h := r.beat()
			r.write("c", 10)
			r.server.Kill()
			must(t, tt.damage(r))
			tail := r.inspect(tt.thorough)
			if !strings.Contains(tail.Damage, tt.reason) || tt.reason == "" && tail.Damage != "" || (len(r.List()) == 1) != tt.kept {
				t.Fatalf("got %+v and %+v", tail, r.List())
			}
			if tt.kept && tail.Reached[1] != h.Offset {
				t.Errorf("the damaged files reached %v", tail.Reached)
			}
			r.server.Restart(t)
			r.server.Want(t, fmt.Sprint(tt.keys), "EVAL", "return #redis.call('KEYS','[abc]*')", "0")
			for _, c := range r.List() {
				if text := resptest.ReadFile(t, filepath.Join(c.Path, "appendonlydir", "appendonly.aof.2.incr.aof")); !bytes.Contains(text, []byte("c9")) {
					t.Error("the kept copy lacks the end of the original")
				}
			}
		})
	}
}

func TestContainsComparesWrites(t *testing.T) {
	t.Parallel()
	master, other := newRig(t), newRig(t)
	other.server.Do(t, "SET", fence.HeartbeatKey, master.beat().String())
	master.write("k", 3)
	master.rewrite()
	master.write("promoted", 3)
	master.beat()
	for _, step := range []struct {
		prefix string
		want   bool
	}{{"k", true}, {"lost", false}} {
		other.write(step.prefix, 3)
		if got, err := master.Contains(t.Context(), "s1", other.inspect(false)); got != step.want || err != nil {
			t.Errorf("after the writes to %s: got %v, %v", step.prefix, got, err)
		}
	}
}

// BenchmarkInspect shows that the time does not depend on the size of the files.
func BenchmarkInspect(b *testing.B) {
	for _, size := range []int{1 << 20, 1 << 30} {
		b.Run(fmt.Sprint(size>>20, "MB"), func(b *testing.B) {
			s, m := newSyntheticServer(b, size)
			for b.Loop() {
				if tail, err := s.Inspect(m, false); err != nil || tail.Writes != 1000 {
					b.Fatal(tail, err)
				}
			}
		})
	}
}

// newSyntheticServer returns a server whose AOF has about size bytes before its heartbeat, and 1000 writes after it.
func newSyntheticServer(b *testing.B, size int) (*Store, topology.ManagedServer) {
	state, m := topology.NewState(), topology.ManagedServer{ID: "s1", Node: "n1", Group: 1}
	s, write := openStore(b, b.TempDir(), state), resp.AppendCommandStrings(nil, "SET", "key", "value")
	beat := position.Heartbeat{Origin: state.Label(1), Epoch: 1}.String()
	must(b, os.MkdirAll(s.serverDir("s1"), 0o700))
	must(b, os.WriteFile(filepath.Join(s.serverDir("s1"), "appendonly.aof"),
		slices.Concat(bytes.Repeat(write, size/len(write)), resp.AppendCommandStrings(nil, "SET", fence.HeartbeatKey, beat), bytes.Repeat(write, 1000)), 0o600))
	return s, m
}
