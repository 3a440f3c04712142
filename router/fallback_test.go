package router

import (
	"fmt"
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// replicaFaults make a replica fail while reads are in flight. The replica is paused when they are called.
var replicaFaults = map[string]func(t *testing.T, v *live, replica *resptest.Server){
	"dies":      func(_ *testing.T, _ *live, replica *resptest.Server) { replica.Kill() },
	"times out": func(_ *testing.T, v *live, _ *resptest.Server) { v.set("backend-timeout", "2s") },
	"stalls":    func(_ *testing.T, v *live, _ *resptest.Server) { v.r.SetHealth(nil) },
}

// newReplicated starts a router that reads from the replica of group 1. Group 2 has none, and owns the upper slots.
func newReplicated(t *testing.T) (v *live, replica *resptest.Server) {
	servers := startNamed(t, "m", "r", "other")
	s := apply(t, newState(t), topology.GroupAdd{ID: 1, Servers: []topology.Server{{Addr: servers[0].Addr, Version: "7.0.15"}, {Addr: servers[1].Addr, Version: "7.0.15"}}})
	s = apply(t, s, topology.GroupAdd{ID: 2, Servers: []topology.Server{{Addr: servers[2].Addr, Version: "7.0.15"}}})
	plan, err := topology.PlanAssignAuto(s)
	if err != nil {
		t.Fatal(err)
	}
	for i, name := range []string{"m", "r", "other"} {
		servers[i].Do(t, "MSET", nearKey, name, farKey, name)
	}
	v = startLive(t, Config{}, apply(t, s, topology.SlotsAssign{Ranges: plan}))
	v.r.SetHealth(map[string]Health{servers[0].Addr: {Usable: true}, servers[1].Addr: {Usable: true}})
	v.set("read-from", "replica", "backend-timeout", "1h")
	return v, servers[1]
}

var nearKey, farKey = resptest.Tag(0), resptest.Tag(1023)

// awaitReplicaRead waits until a replica has a request that can fall back.
func awaitReplicaRead(t *testing.T, v *live) {
	resptest.WaitFor(t, "a read on the replica", func() (found bool) {
		_ = v.r.eachLoop(t.Context(), func(l *loop) {
			for _, s := range l.sessions {
				if s.onReplicas != nil {
					found = true
				}
			}
		})
		return found
	})
}

func TestReadsFallBackToTheMasterInOrder(t *testing.T) {
	t.Parallel()
	for name, fault := range replicaFaults {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v, replica := newReplicated(t)
			w := dialWire(t, v.r)
			w.wantReply(bulk("r"), "GET", nearKey)
			replica.Pause(t)
			s := new(script)
			s.add(bulk("m"), "GET", nearKey)
			s.add(":1\r\n", "INCR", nearKey+"n")
			s.add("*2\r\n"+bulk("other")+bulk("m"), "MGET", farKey, nearKey)
			s.add("*2\r\n"+bulk("m")+bulk("m"), "MGET", nearKey, nearKey)
			s.add("$-1\r\n", "HGET", nearKey+"h", "line\r\nbreak")
			s.add("+OK\r\n", "SET", nearKey, "new") // the reads above must not see it
			w.send(string(s.send))
			awaitReplicaRead(t, v)
			fault(t, v, replica)
			var got string
			for range 6 {
				got += w.read()
			}
			if got != string(s.want) {
				t.Errorf("got %q, want %q", got, s.want)
			}
			if name == "stalls" { // the late replies must not reach later requests
				replica.Continue(t)
				v.r.SetHealth(map[string]Health{replica.Addr: {Usable: true}})
				resptest.WaitFor(t, "a reply from the replica", func() bool { return w.do("STRLEN", nearKey) == ":1\r\n" })
			}
		})
	}
}

func TestScriptFallsBackToTheMaster(t *testing.T) {
	resptest.Needs(t, 7, 0)
	t.Parallel()
	v, replica := newReplicated(t)
	w, call := dialWire(t, v.r), []string{"EVAL_RO", "return redis.call('get', KEYS[1])", "1", nearKey}
	w.wantReply(bulk("r"), call...)
	replica.Pause(t)
	next := string(resp.AppendCommandStrings(nil, "SET", nearKey, "new"))
	w.send(string(resp.AppendCommandStrings(nil, call...)) + next[:len(next)-4])
	awaitReplicaRead(t, v)
	replica.Kill()
	first := w.read()
	w.send(next[len(next)-4:])
	if got := first + w.read(); got != bulk("m")+"+OK\r\n" {
		t.Errorf("got %q", got)
	}
}

func TestEndlessScriptIsNotRepeatedOnTheMaster(t *testing.T) {
	resptest.Needs(t, 7, 0)
	t.Parallel()
	v, _ := newReplicated(t)
	w, script := dialWire(t, v.r), "while ARGV[1] == 'endless' do end return redis.call('get', KEYS[1])"
	w.wantReply(bulk("r"), "EVAL_RO", script, "1", nearKey, "")
	v.set("backend-timeout", "200ms")
	if got := w.do("EVAL_RO", script, "1", nearKey, "endless"); !strings.Contains(got, "timed out") {
		t.Errorf("got %q", got)
	}
	v.set("backend-timeout", "1h")
	w.wantReply("+OK\r\n", "SET", nearKey, "new")
}

func TestRefusedReadsFallBackToTheMaster(t *testing.T) {
	t.Parallel()
	v, replica := newReplicated(t)
	w := dialWire(t, v.r)
	w.wantReply(bulk("r"), "GET", nearKey)
	replica.Do(t, "CONFIG", "SET", "replica-serve-stale-data", "no")
	replica.Do(t, "REPLICAOF", "127.0.0.1", fmt.Sprint(resptest.FreePort(t))) // it replies MASTERDOWN
	w.wantReply(bulk("m"), "GET", nearKey)
	w.wantReply("*2\r\n"+bulk("m")+bulk("other"), "MGET", nearKey, farKey)
	replica.Kill()
	for range 200 {
		w.wantReply(bulk("m"), "GET", nearKey)
	}
}

func TestWatchedReadsUseTheMaster(t *testing.T) {
	t.Parallel()
	v, _ := newReplicated(t)
	w := dialWire(t, v.r)
	w.wantReply("+OK\r\n", "WATCH", nearKey)
	w.wantReply(bulk("m"), "GET", nearKey)
	w.wantReply("+OK\r\n", "UNWATCH")
	w.wantReply(bulk("r"), "GET", nearKey)
}

func TestHotKeysAreNotFilledFromReplicas(t *testing.T) {
	t.Parallel()
	v, _ := newReplicated(t)
	v.set("hot-key-cache", "1mb", "hot-key-reads", "100")
	w := dialWire(t, v.r)
	resptest.WaitFor(t, "the master's value", func() (found bool) {
		for range 200 {
			found = w.do("MGET", nearKey) == "*1\r\n"+bulk("m")
		}
		return found
	})
}

func TestKeysFromAStaleReplicaAreInvalidated(t *testing.T) {
	t.Parallel()
	v, _ := newReplicated(t)
	w := dialWire(t, v.r)
	w.do("HELLO", "3")
	w.wantReply("+OK\r\n", "CLIENT", "TRACKING", "ON")
	w.wantReply(bulk("r"), "GET", nearKey)
	v.r.SetHealth(nil)
	w.wantNext(string(invalidation(nil)))
	w.wantReply(bulk("m"), "GET", nearKey)
}
