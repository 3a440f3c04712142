package journal

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"codis/migrate/fence"
	"codis/migrate/position"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// rig is a Store with one real server, whose directory is linked into the node's.
type rig struct {
	*Store
	t      *testing.T
	state  *topology.State
	m      topology.ManagedServer
	server *resptest.Server
	beats  int64
}

func openStore(tb testing.TB, dir string, state *topology.State) *Store {
	s, err := Open(Config{Node: "n1", Dir: dir, Logger: slog.New(slog.DiscardHandler), State: func() (*topology.State, bool) { return state, true }})
	if err != nil {
		tb.Fatal(err)
	}
	return s
}

func must(tb testing.TB, err error) {
	if tb.Helper(); err != nil {
		tb.Fatal(err)
	}
}

func newRig(t *testing.T, args ...string) *rig {
	resptest.Needs(t, 7, 0)
	r := &rig{t: t, state: topology.NewState()}
	// With everysec, Redis postpones writes while an fsync is running, and a kill would lose them.
	r.server = resptest.StartRedis(t, append([]string{"--appendonly", "yes", "--appendfsync", "no", "--aof-timestamp-enabled", "yes", "--hz", "100"}, args...)...)
	r.m = topology.ManagedServer{ID: "s1", Node: "n1", Addr: r.server.Addr, Group: 1, Phase: topology.ServerMember}
	r.state.Format, r.state.ClusterID, r.state.Fleet.Servers = topology.StateFormat, "c", []topology.ManagedServer{r.m}
	r.state.Groups[1], r.state.Slots[7].Group = topology.Group{ID: 1, Master: r.m.Addr}, 1
	r.Store = openStore(t, t.TempDir(), r.state)
	must(t, os.Mkdir(filepath.Dir(r.serverDir("s1")), 0o700))
	must(t, os.Symlink(r.server.Dir, r.serverDir("s1")))
	r.Preserve(r.m)
	return r
}

// beat writes a heartbeat, as the leader does.
func (r *rig) beat() position.Heartbeat {
	r.beats++
	h := position.Heartbeat{Origin: r.state.Label(1), Epoch: 5, ReplID: "stream", Offset: r.beats, At: time.Now().UnixMilli()}
	r.server.Do(r.t, "SET", fence.HeartbeatKey, h.String())
	return h
}

func (r *rig) write(prefix string, n int) {
	for i := range n {
		r.server.Do(r.t, "SET", fmt.Sprint(prefix, i), "value")
	}
}

func (r *rig) rewrite() {
	r.server.Do(r.t, "BGREWRITEAOF")
	r.awaitRewrite()
}

func (r *rig) awaitRewrite() {
	resptest.WaitFor(r.t, "the rewrite", func() bool {
		info := resp.ParseInfo(r.server.Do(r.t, "INFO", "persistence"))
		return info.Int("aof_rewrite_in_progress")+info.Int("aof_rewrite_scheduled") == 0
	})
}

// file returns the path of the server's last file whose name contains a text.
func (r *rig) file(part string) string {
	paths, _ := filepath.Glob(filepath.Join(r.server.Dir, "appendonlydir", "appendonly*"+part+"*"))
	return paths[len(paths)-1]
}

func (r *rig) gaps() (gaps []string) {
	for _, chain := range r.chainsLocked() {
		gaps = append(gaps, fmt.Sprint(len(chain), " ", chain[0].Gap))
	}
	return gaps
}

// load starts a server with a copy of a directory.
func load(t *testing.T, dir string) *resptest.Server {
	s := resptest.StartRedis(t)
	s.Kill()
	must(t, os.CopyFS(s.Dir, os.DirFS(dir)))
	s.RestartWith(t, "--appendonly", "yes")
	return s
}

func TestSegmentsOutliveTheirServer(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.write("first", 3)
	r.server.Do(t, "FLUSHALL")
	r.write("second", 2)
	r.rewrite() // the node does not see the rewrite start
	r.Preserve(r.m)
	r.rewrite()
	r.write("unseen", 1)
	r.rewrite()
	r.Preserve(r.m)
	r.write("last", 1)
	r.server.Do(t, "REPLICAOF", "127.0.0.1", fmt.Sprint(resptest.StartRedis(t).Port))
	r.server.WaitLinked(t)
	r.awaitRewrite()
	r.Preserve(r.m)
	r.server.Kill()
	must(t, os.RemoveAll(filepath.Join(r.server.Dir, "appendonlydir")))
	r.state.Fleet.Servers = nil
	r.follow(func(string) {})

	r.Store = openStore(t, r.cfg.Dir, r.state)
	if got, want := fmt.Sprint(r.gaps()), fmt.Sprint([]string{"2 " + gapFirst, "1 " + gapMissed, "1 " + gapSync}); got != want || len(r.live) != 0 {
		t.Errorf("got %s and %d live segments, want %s", got, len(r.live), want)
	}
	if got := fmt.Sprintf("%v %v", r.entries[0].Roles[0].Master, r.entries[0].Roles[0].Slots); got != "true [[7 7]]" || r.entries[0].Label != "c/1" {
		t.Errorf("got %+v", r.entries[0].Segment)
	}
	if text := resptest.ReadFile(t, filepath.Join(r.entries[0].dir, r.entries[0].Files[1])); !strings.Contains(string(text), "first2") {
		t.Error("the flushed keys are missing")
	}
	load(t, r.entries[2].dir).Want(t, "4", "DBSIZE")
}

func TestQuickRewritesLeaveNoGap(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	w := newWatcher()
	defer w.close()
	r.follow(w.add)
	for range 5 {
		r.rewrite()
		select {
		case <-w.changed:
		case <-time.After(resptest.Patience):
			t.Fatal("the rewrite was not signaled")
		}
		r.follow(w.add)
	}
	if got := r.gaps(); len(got) != 1 || got[0] != "6 "+gapFirst {
		t.Errorf("got %q", got)
	}
}
