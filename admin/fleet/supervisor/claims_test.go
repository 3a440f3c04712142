package supervisor

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"codis/raftstore/topology"
)

// otherNode returns the supervisor of a node that the fixture's topology gives no servers.
func (f *fixture) otherNode(dir string) *Supervisor {
	f.t.Helper()
	v, err := New(Config{Node: "other", Dir: dir, Capacity: 1, State: f.cfg.State, Changed: func() {}, Logger: f.log})
	if err != nil {
		f.t.Fatal(err)
	}
	return v
}

func TestServerFollowsItsAddress(t *testing.T) {
	f := newFixture(t)
	f.state.Format = topology.AdoptionFormat
	f.up()
	f.do("CONFIG", "REWRITE")
	f.addr = "" // as after a restart of the node
	if f.check(t.Context()); f.stopping {
		t.Fatal("a server at its recorded address was stopped")
	}
	f.movePort()
	f.leased = false
	if f.check(t.Context()); f.stopping {
		t.Fatal("the server was stopped without a lease")
	}
	f.leased = true
	f.up()
	f.crash()
	f.cfg.Host, f.backoff = "127.0.0.2", 0
	if f.check(t.Context()); f.running {
		t.Fatal("the server was started at the node's former host")
	}
}

func TestCopyOfRunningServerStaysOutdated(t *testing.T) {
	f := newFixture(t)
	f.up()
	original, copied := f.otherNode(f.cfg.Dir), f.otherNode(t.TempDir())
	if out, err := exec.Command("cp", "-a", string(f.dir), copied.root).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	sizes, now := map[*Supervisor]map[string]growth{original: {}, copied: {}}, time.Now()
	expect := func(v *Supervisor, want string) {
		t.Helper()
		v.scan(t.Context(), sizes[v], now)
		if got := fmt.Sprint(v.report.Claims, v.report.Leftovers); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	expect(original, "map[s:running] []")
	expect(copied, "map[] [s]")
	f.crash()
	for v, want := range map[*Supervisor]string{original: "map[s:stopped] []", copied: "map[s:outdated] [s]"} {
		v.scan(t.Context(), sizes[v], now)
		now = now.Add(2 * copyPause)
		expect(v, want)
	}
	f.movePort() // another node has adopted the server, and is down
	expect(original, "map[s:outdated] [s]")
}

func TestOnlyLeftoversAreCapped(t *testing.T) {
	f := newFixture(t)
	v, sizes := f.otherNode(t.TempDir()), map[string]growth{}
	for i := range 4 * maxLeftovers {
		id := fmt.Sprint("s", i)
		if dir := directory(filepath.Join(v.root, id)); os.Mkdir(string(dir), 0o700) != nil || dir.write("appendonly.aof", "") != nil {
			t.Fatal("cannot create", dir)
		}
		if i%2 == 0 {
			f.state.Fleet.Servers = append(f.state.Fleet.Servers, topology.ManagedServer{ID: id, Addr: "127.0.0.1:0"})
		}
	}
	f.leased = false
	if v.scan(t.Context(), sizes, time.Now()); v.report.Leftovers != nil {
		t.Errorf("got leftovers %v without a lease", v.report.Leftovers)
	}
	f.leased = true
	if v.scan(t.Context(), sizes, time.Now()); len(v.report.Claims) != 2*maxLeftovers || len(v.report.Leftovers) != maxLeftovers {
		t.Errorf("got claims %v and leftovers %v", v.report.Claims, v.report.Leftovers)
	}
}
