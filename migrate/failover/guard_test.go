package failover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/migrate/probe"
	"codis/migrate/probe/probetest"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// followsProcesses skips where servers have no ACL.
func followsProcesses(tb testing.TB) {
	tb.Helper()
	f := MustInspect(tb, redis.Target{Addr: resptest.StartRedis(tb).Addr})
	if v, _ := redis.ParseVersion(f.Version); v.Less(redis.Version{Major: 6}) {
		tb.Skipf("Redis %s has no ACL", f.Version)
	}
}

// guard is what the controller has done, waited for until wanted.
func (c *cluster) guard(what string, want func(gd guard) bool) guard {
	c.tb.Helper()
	var found guard
	c.wait(what, func(topology.Group) bool {
		r, err := c.control.leading()
		if err != nil {
			return false
		}
		r.mu.Lock()
		found = r.guards[1]
		r.mu.Unlock()
		return want(found)
	})
	return found
}

// waitGuarded waits until all replicas follow the process that is the master, and
// nothing else is known there any more.
func (c *cluster) waitGuarded() guard {
	c.tb.Helper()
	return c.guard("the replicas to follow a process", func(gd guard) bool {
		g := c.group()
		if gd.process != masterProcess(g) || !gd.known || gd.due.IsZero() {
			return false
		}
		for _, s := range c.others() {
			if t := gd.given[s.Addr]; t.password != gd.password || t.refused != nil {
				return false
			}
		}
		return true
	})
}

// waitRefused waits until a server has refused replicas of the guard.
func waitRefused(tb testing.TB, s *resptest.Server) {
	tb.Helper()
	c := s.Client(tb)
	resptest.WaitFor(tb, "replicas to be refused", func() bool {
		list, err := c.Do(tb.Context(), "ACL", "LOG")
		if err != nil {
			tb.Fatal(err)
		}
		return slices.ContainsFunc(list.Array, func(entry resp.Reply) bool {
			return slices.ContainsFunc(entry.Array, func(field resp.Reply) bool { return field.Text() == guardUser })
		})
	})
}

// linked says whether a replica's link is up.
func linked(tb testing.TB, s *resptest.Server) bool {
	now, err := redis.AskReplication(tb.Context(), s.Client(tb))
	return err == nil && now.LinkUp && now.Role == redis.RoleReplica
}

// TestSafetyF4FollowsProcess: a master comes back with nothing while nobody looks. Its
// replicas do not copy that; the one that is promoted then has everything. Without the
// guard it is all gone by then.
func TestSafetyF4FollowsProcess(t *testing.T) {
	t.Parallel()
	followsProcesses(t)
	for _, on := range []string{"yes", "no"} {
		t.Run("restart-guard "+on, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, clusterSpec{replicas: 2, settings: []string{"restart-guard", on}})
			c.write(20)
			if on == "yes" {
				c.waitGuarded()
			}
			c.stop()
			c.first.Restart(t)
			if on == "no" {
				for _, s := range c.others() {
					resptest.WaitFor(t, "the harm", func() bool { return linked(t, s) && s.Do(t, "EXISTS", "key7") == "0" })
				}
				return
			}
			waitRefused(t, c.first)
			for _, s := range c.others() {
				resptest.WaitFor(t, "the end of the link", func() bool { return !linked(t, s) })
				if got := s.Do(t, "GET", "key7"); got != "v" {
					t.Errorf("%s has %q", s.Addr, got)
				}
			}
			c.wake()
			c.wait("a replica to be promoted", func(g topology.Group) bool { return g.Master != c.first.Addr && g.Promotion == nil })
			for _, s := range append(c.others(), c.servers[c.group().Master]) {
				resptest.WaitFor(t, "all the keys at "+s.Addr, func() bool { return s.Do(t, "GET", "key7") == "v" })
			}
		})
	}
}

// TestSafetyF4RestartLoop: masters are killed and at once started again with nothing,
// over and over, while the controller does its work.
func TestSafetyF4RestartLoop(t *testing.T) {
	t.Parallel()
	followsProcesses(t)
	c := newCluster(t, clusterSpec{replicas: 2})
	c.write(20)
	for round := range 6 {
		c.waitGuarded()
		for _, s := range c.others() {
			c.waitFollows(s.Addr)
		}
		old := c.group().Master
		began := time.Now()
		c.servers[old].Kill()
		// A replica leaves what it has copied there.
		if err := os.Remove(filepath.Join(c.servers[old].Dir, "dump.rdb")); err != nil && !errors.Is(err, os.ErrNotExist) {
			t.Fatal(err)
		}
		c.servers[old].Restart(t)
		g := c.wait("another master", func(g topology.Group) bool { return g.Master != old && g.Promotion == nil })
		t.Logf("round %d: served again after %v", round, time.Since(began).Round(time.Millisecond))
		for i := range 20 {
			if got := c.servers[g.Master].Do(t, "GET", fmt.Sprint("key", i)); got != "v" {
				t.Fatalf("round %d: key%d is %q at %s, history:\n%s", round, i, got, g.Master, c.history())
			}
		}
	}
}

// TestSafetyF4RestartLate: nobody looks for so long that a replica's link is down for longer
// than one may be that takes over. The process that it followed has been gone as long.
func TestSafetyF4RestartLate(t *testing.T) {
	t.Parallel()
	followsProcesses(t)
	c := newCluster(t, clusterSpec{replicas: 1, settings: []string{"failover-max-link-down", "1s"}})
	replica := c.others()[0]
	c.write(20)
	c.waitGuarded()
	c.stop()
	c.first.Restart(t)
	probetest.Wait(t, c.prober, replica.Addr, "a link that is down for long", func(h probe.Health) bool { return h.LinkDownFor >= 3*time.Second })
	c.wake()
	c.wait("the replica to be promoted", func(g topology.Group) bool { return g.Master == replica.Addr && g.Promotion == nil })
	if got := replica.Do(t, "GET", "key7"); got != "v" {
		t.Errorf("the key is %q", got)
	}
}

// TestGuardMasterWithData: a master that has come back with what it had gets its
// replicas again.
func TestGuardMasterWithData(t *testing.T) {
	t.Parallel()
	followsProcesses(t)
	c := newCluster(t, clusterSpec{replicas: 2, args: []string{"--appendonly", "yes", "--appendfsync", "always"}, settings: patiently})
	c.write(20)
	c.waitHeartbeat(nil)
	gd := c.waitGuarded()
	began := time.Now()
	c.first.Restart(t)
	c.wait("its new process to be recorded", func(g topology.Group) bool { return g.Servers[0].RunID != gd.runID })
	for _, s := range c.others() {
		c.waitFollows(s.Addr)
	}
	t.Logf("replicas follow again after %v", time.Since(began).Round(time.Millisecond))
	if g := c.group(); g.Master != c.first.Addr || c.waitGuarded().password == gd.password {
		t.Errorf("group %+v", g)
	}
}

// TestGuardPutBack: what people do to the user, and restarts of replicas, are put right;
// the links that are there stay.
func TestGuardPutBack(t *testing.T) {
	t.Parallel()
	followsProcesses(t)
	c := newCluster(t, clusterSpec{replicas: 2})
	c.write(20)
	c.waitGuarded()
	before := fullSyncs(t, c.first)
	c.first.Do(t, "ACL", "DELUSER", guardUser) // which ends the links, too
	for _, s := range c.others() {
		c.waitFollows(s.Addr)
	}
	c.others()[0].Do(t, "CONFIG", "SET", "masterauth", "wrong")
	c.first.Do(t, "CLIENT", "KILL", "TYPE", "replica")
	for _, s := range c.others() {
		c.waitFollows(s.Addr)
	}
	if now := fullSyncs(t, c.first); now != before {
		t.Errorf("full copies: %s before, %s now", before, now)
	}
	// As from a file with a password of long ago.
	c.others()[0].RestartWith(t, "--replicaof", "127.0.0.1", fmt.Sprint(c.first.Port), "--masteruser", guardUser, "--masterauth", "old")
	c.waitFollows(c.others()[0].Addr)
}

func fullSyncs(tb testing.TB, s *resptest.Server) string {
	tb.Helper()
	return resp.ParseInfo(s.Do(tb, "INFO", "stats"))["sync_full"]
}

// TestGuardRewritten: the user gets into the master's file. When that is read again, its
// password has changed, and no link has ended for it.
func TestGuardRewritten(t *testing.T) {
	t.Parallel()
	followsProcesses(t)
	c := newCluster(t, clusterSpec{replicas: 1})
	replica := c.others()[0]
	c.write(20)
	gd := c.waitGuarded()
	before := fullSyncs(t, c.first)
	r, err := c.control.leading()
	if err != nil {
		t.Fatal(err)
	}
	r.renewGuard(1)
	c.guard("another password", func(now guard) bool { return now.password != gd.password && !now.due.IsZero() })
	users, err := c.first.Client(t).Do(t.Context(), "ACL", "LIST")
	if err != nil || !slices.ContainsFunc(users.Array, func(user resp.Reply) bool { return strings.Contains(user.Text(), guardUser) }) ||
		slices.ContainsFunc(users.Array, func(user resp.Reply) bool { return strings.Contains(user.Text(), hashOf(gd.password)) }) {
		t.Errorf("the user is gone, or has the old password still: %v, %v", users.Array, err)
	}
	c.first.Do(t, "SET", "later", "x")
	c.caughtUp()
	if now := fullSyncs(t, c.first); now != before || !linked(t, replica) {
		t.Errorf("full copies: %s before, %s now", before, now)
	}
	c.stop()
	c.first.RestartWith(t, "--user", guardUser, "on", hashOf(gd.password), "+psync", "+replconf", "+ping")
	waitRefused(t, c.first)
	if got := replica.Do(t, "GET", "key7"); got != "v" {
		t.Errorf("the replica has %q", got)
	}
}

// TestGuardTwoChannels: where servers copy on a second connection, the user may do that.
func TestGuardTwoChannels(t *testing.T) {
	t.Parallel()
	followsProcesses(t)
	option := ""
	probe := resptest.StartRedis(t).Client(t)
	for _, name := range []string{"dual-channel-replication-enabled", "repl-rdb-channel"} {
		if reply, err := probe.Do(t.Context(), "CONFIG", "GET", name); err == nil && len(reply.Array) == 2 {
			option = name
		}
	}
	if option == "" {
		t.Skip("this server copies on one connection")
	}
	c := newCluster(t, clusterSpec{replicas: 1, args: []string{"--" + option, "yes"}})
	c.write(20)
	c.waitGuarded()
	replica := c.others()[0]
	replica.RestartWith(t, "--replicaof", "127.0.0.1", fmt.Sprint(c.first.Port))
	c.waitGuarded()
	replica.Do(t, "REPLICAOF", "NO", "ONE") // care has it copy everything
	replica.Do(t, "FLUSHALL")
	resptest.WaitFor(t, "a copy", func() bool { return linked(t, replica) && replica.Do(t, "GET", "key7") == "v" })
}

// TestGuardOff: switched off, replicas log in as anybody, also one that was told
// otherwise by a file; no link ends for it. And on again.
func TestGuardOff(t *testing.T) {
	t.Parallel()
	followsProcesses(t)
	pw := topology.Credentials{Password: "pw"}
	c := newCluster(t, clusterSpec{replicas: 2, args: []string{"--requirepass", "pw", "--masterauth", "pw"}, auth: &pw})
	c.write(20)
	c.waitGuarded()
	before := fullSyncs(t, c.first)
	loginOf := func(s *resptest.Server) string {
		return s.Addr + " " + fmt.Sprint(s.Setting(t, "masteruser"), s.Setting(t, "masterauth"))
	}
	c.Must(topology.SettingSet{Name: "restart-guard", Value: "no"})
	for _, s := range c.others() {
		resptest.WaitFor(t, "plain credentials", func() bool { return loginOf(s) == s.Addr+" "+fmt.Sprint("", "pw") })
	}
	c.Must(topology.SettingSet{Name: "restart-guard", Value: "yes"})
	c.waitGuarded()
	for _, s := range c.others() {
		if got := s.Setting(t, "masteruser"); got != guardUser {
			t.Errorf("%s logs in as %q", s.Addr, got)
		}
	}
	if err := Release(t.Context(), c.target(c.others()[0].Addr)); err != nil || c.others()[0].Setting(t, "masterauth") != "pw" {
		t.Errorf("released: %v, %s", err, loginOf(c.others()[0]))
	}
	if now := fullSyncs(t, c.first); now != before {
		t.Errorf("full copies: %s before, %s now", before, now)
	}
}

// TestGuardForbidden: where we may not use ACL, replicas follow as ever, and a notice
// says so, which is not repeated in the history.
func TestGuardForbidden(t *testing.T) {
	t.Parallel()
	followsProcesses(t)
	args := []string{"--user", "tool", "on", ">pw", "~*", "&*", "+@all", "-acl"}
	if f := MustInspect(t, redis.Target{Addr: resptest.StartRedis(t).Addr}); strings.HasPrefix(f.Version, "6.0") {
		args = slices.DeleteFunc(args, func(arg string) bool { return arg == "&*" })
	}
	c := newCluster(t, clusterSpec{replicas: 1, auth: &topology.Credentials{User: "tool", Password: "pw"}, args: args, settings: quickly})
	if a := c.waitAlarm("restart-unguarded"); !a.Notice || !strings.Contains(a.Text, c.first.Addr) || strings.Contains(a.Text, "#") {
		t.Errorf("alarm %+v", a)
	}
	replica := c.others()[0]
	c.first.Do(t, "CLIENT", "KILL", "TYPE", "replica")
	c.waitFollows(replica.Addr)
	c.first.Kill()
	c.wait("a failover", func(g topology.Group) bool { return g.Master == replica.Addr && g.Promotion == nil })
	c.first.Restart(t)
	c.waitFollows(c.first.Addr)
	if strings.Contains(c.history(), "not protected from") {
		t.Errorf("history:\n%s", c.history())
	}
}

// TestGuardSwitchover: after a switchover the old master goes on where it is, by the
// new one's user, and there and back the password is never the same again.
func TestGuardSwitchover(t *testing.T) {
	t.Parallel()
	followsProcesses(t)
	c := newCluster(t, clusterSpec{replicas: 2})
	c.write(20)
	seen := map[string]bool{c.waitGuarded().password: true}
	for range 3 {
		to := c.others()[0].Addr
		if _, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: to}); err != nil {
			t.Fatal(err)
		}
		for _, s := range c.others() {
			c.waitFollows(s.Addr)
		}
		gd := c.waitGuarded()
		if seen[gd.password] || gd.addr != to {
			t.Errorf("guard %+v after %d passwords", gd.process, len(seen))
		}
		seen[gd.password] = true
	}
}

// TestGuardOf: each process, and each reign of one, has a password of its own; what was
// done for another is not kept.
func TestGuardOf(t *testing.T) {
	g := topology.Group{ID: 1, Master: "m:1", Servers: []topology.Server{{Addr: "m:1", RunID: "r1"}, {Addr: "r:1", RunID: "r2"}}}
	s := &topology.State{Settings: topology.Settings{}}
	r := newRun(&Controller{})
	first := r.guardOf(s, g)
	if again := r.guardOf(s, g); again.password != first.password || again.password == "" {
		t.Errorf("another password for nothing")
	}
	first.due = time.Now()
	r.putGuard(g, first)
	r.renewGuard(1)
	r.putGuard(g, first)
	if now := r.guardOf(s, g); !now.due.IsZero() {
		t.Error("a renewal that was asked for meanwhile is forgotten")
	}
	back, restarted := g, g
	back.Promoted = 5
	restarted.Servers = []topology.Server{{Addr: "m:1", RunID: "r3"}, g.Servers[1]}
	seen := map[string]bool{first.password: true}
	for name, next := range map[string]topology.Group{"back again": back, "restarted": restarted} {
		now := r.guardOf(s, next)
		if seen[now.password] {
			t.Errorf("%s: the password of before", name)
		}
		seen[now.password] = true
		if r.putGuard(next, first); r.guardOf(s, next).password != now.password {
			t.Errorf("%s: what was done for the process of before is kept", name)
		}
	}
}

// TestUntold: who is told what.
func TestUntold(t *testing.T) {
	now := time.Now()
	g := topology.Group{ID: 1, Master: "m:1", Servers: []topology.Server{{Addr: "m:1", RunID: "m"}, {Addr: "r:1"}}}
	up := probe.Health{State: probe.StateUp, RunID: "r", At: now, Replication: redis.Replication{Role: redis.RoleReplica, LinkUp: true}}
	down := up
	down.LinkUp = false
	of := func(change func(*probe.Health)) probe.Health { h := up; change(&h); return h }
	on := guard{process: masterProcess(g), password: "p"}
	knows := on
	knows.given = map[string]given{"r:1": {runID: "r", password: "p", at: now.Add(-guardLinkTimeout / 2)}}
	long := on
	long.given = map[string]given{"r:1": {runID: "r", password: "p", at: now.Add(-2 * guardLinkTimeout)}}
	refused := knows
	refused.refused = errors.New("no")
	for _, tc := range []struct {
		name string
		gd   guard
		h    probe.Health
		want bool
	}{
		{"never told", on, up, true},
		{"told", knows, up, false},
		{"told, another process", knows, of(func(h *probe.Health) { h.RunID = "other" }), true},
		{"told of another password", guard{process: on.process, password: "q", given: knows.given}, up, true},
		{"no link since a moment", knows, down, false},
		{"no link for long", long, down, true},
		{"a link, told long ago", long, up, false},
		{"not looked at since", long, of(func(h *probe.Health) { h.LinkUp, h.At = false, now.Add(-3*guardLinkTimeout) }), false},
		{"away", on, of(func(h *probe.Health) { h.State = probe.StateDown }), false},
		{"says it is a master", on, of(func(h *probe.Health) { h.Role = redis.RoleMaster }), false},
		{"switched off", guard{}, up, true},
		{"switched off, done", guard{given: map[string]given{"r:1": {runID: "r"}}}, down, false},
		{"forbidden by now", refused, up, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			got := tc.gd.outdated(g, view{seen: map[string]probe.Health{"r:1": tc.h, "m:1": up}, now: now})
			if (len(got) > 0) != tc.want {
				t.Errorf("got %v, want %v", got, tc.want)
			}
		})
	}
}

// TestGuardOtherProcess: the user is made at no process but the recorded one.
func TestGuardOtherProcess(t *testing.T) {
	t.Parallel()
	followsProcesses(t)
	c := newCluster(t, clusterSpec{replicas: 1, asleep: true})
	c.first.Restart(t)
	r := newRun(c.control)
	s := c.State()
	gd := r.guardOf(s, s.Groups[1])
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if err := r.allow(ctx, s, s.Groups[1], &gd, keepOthers); err == nil || gd.known {
		t.Errorf("allowed: %v", err)
	}
	if user, err := c.first.Client(t).Do(t.Context(), "ACL", "GETUSER", guardUser); err != nil || !user.IsNil() {
		t.Errorf("the user is there: %v, %v", user, err)
	}
}
