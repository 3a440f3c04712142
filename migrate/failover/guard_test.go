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

// needsACL skips the test on servers without ACLs.
func needsACL(tb testing.TB) {
	tb.Helper()
	f := mustInspect(tb, redis.Target{Addr: resptest.StartRedis(tb).Addr})
	if v, _ := redis.ParseVersion(f.Version); v.Less(redis.Version{Major: 6}) {
		tb.Skipf("Redis %s has no ACL", f.Version)
	}
}

// guard waits until want accepts the group's restart guard, and returns it.
func (c *cluster) guard(what string, want func(gd guard) bool) guard {
	c.tb.Helper()
	var found guard
	c.wait(what, func(topology.Group) bool {
		found = c.control.reconcilerOf(1).state().guard
		return want(found)
	})
	return found
}

// waitGuarded waits until all replicas have the current password and the master accepts no other.
func (c *cluster) waitGuarded() guard {
	c.tb.Helper()
	return c.guard("the replicas to follow a process", func(gd guard) bool {
		g := c.group()
		if gd.process != masterProcess(g) || !gd.installed || gd.due.IsZero() {
			return false
		}
		for _, s := range c.others() {
			if t := gd.logins[s.Addr]; t.password != gd.password || t.refused != nil {
				return false
			}
		}
		return true
	})
}

// waitRefused waits until a server has rejected a login as guardUser.
func waitRefused(tb testing.TB, s *resptest.Server) {
	tb.Helper()
	c := s.Client(tb)
	resptest.WaitFor(tb, "replicas to be refused", func() bool {
		list := resptest.Do(tb, c, "ACL", "LOG")
		return slices.ContainsFunc(list.Array, func(entry resp.Reply) bool {
			return slices.ContainsFunc(entry.Array, func(field resp.Reply) bool { return field.Text() == guardUser })
		})
	})
}

// linked reports whether a replica's link is up.
func linked(tb testing.TB, s *resptest.Server) bool {
	now, err := redis.AskReplication(tb.Context(), s.Client(tb))
	return err == nil && now.LinkUp && now.Role == redis.RoleReplica
}

// TestGuardProtectsReplicasFromEmptyMaster restarts a master empty while no controller runs (SAFETY F4). With the guard, the
// replicas keep their data; without it, they lose it.
func TestGuardProtectsReplicasFromEmptyMaster(t *testing.T) {
	t.Parallel()
	needsACL(t)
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
				s.Want(t, "v", "GET", "key7")
			}
			c.wake()
			c.wait("a replica to be promoted", func(g topology.Group) bool { return g.Master != c.first.Addr && g.Promotion == nil })
			for _, s := range append(c.others(), c.servers[c.group().Master]) {
				resptest.WaitFor(t, "all the keys at "+s.Addr, func() bool { return s.Do(t, "GET", "key7") == "v" })
			}
		})
	}
}

// TestRepeatedEmptyRestartsLoseNothing kills each new master and immediately restarts it empty (SAFETY F4).
func TestRepeatedEmptyRestartsLoseNothing(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	needsACL(t)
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
		// Remove the snapshot from the server's last full synchronization.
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

// TestLateRecoveryPromotesReplica lets the replica's link stay down beyond failover-max-link-down. It is still eligible, because
// its master process has been gone for equally long (SAFETY F4).
func TestLateRecoveryPromotesReplica(t *testing.T) {
	t.Parallel()
	needsACL(t)
	c := newCluster(t, clusterSpec{replicas: 1, settings: []string{"failover-max-link-down", "1s"}})
	replica := c.others()[0]
	c.write(20)
	c.waitGuarded()
	c.stop()
	c.first.Restart(t)
	probetest.Wait(t, c.prober, replica.Addr, "a link that is down for long", func(h probe.Health) bool { return h.LinkDownFor >= 3*time.Second })
	c.wake()
	c.wait("the replica to be promoted", func(g topology.Group) bool { return g.Master == replica.Addr && g.Promotion == nil })
	replica.Want(t, "v", "GET", "key7")
}

// TestGuardMasterWithData checks that replicas reconnect to a master that restarts with its data.
func TestGuardMasterWithData(t *testing.T) {
	t.Parallel()
	needsACL(t)
	c := newCluster(t, clusterSpec{replicas: 2, args: []string{"--appendonly", "yes", "--appendfsync", "always"}, settings: noFailover})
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

// TestGuardIsRestored deletes the user, changes a replica's password and restarts a replica. The first two need no full
// resynchronization.
func TestGuardIsRestored(t *testing.T) {
	resptest.Race(t)
	resptest.Long(t)
	t.Parallel()
	needsACL(t)
	c := newCluster(t, clusterSpec{replicas: 2})
	c.write(20)
	c.waitGuarded()
	before := fullSyncs(t, c.first)
	c.first.Do(t, "ACL", "DELUSER", guardUser) // also closes the replication links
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
	// Restart with an outdated password, as from an old config file.
	c.others()[0].RestartWith(t, "--replicaof", "127.0.0.1", fmt.Sprint(c.first.Port), "--masteruser", guardUser, "--masterauth", "old")
	c.waitFollows(c.others()[0].Addr)
}

func fullSyncs(tb testing.TB, s *resptest.Server) string {
	tb.Helper()
	return resp.ParseInfo(s.Do(tb, "INFO", "stats"))["sync_full"]
}

// TestGuardRewritten checks that a password saved in the master's config file is rotated without breaking the link, and is useless
// after a restart.
func TestGuardRewritten(t *testing.T) {
	t.Parallel()
	needsACL(t)
	c := newCluster(t, clusterSpec{replicas: 1})
	replica := c.others()[0]
	c.write(20)
	gd := c.waitGuarded()
	before := fullSyncs(t, c.first)
	c.control.reconcilerOf(1).renewGuard()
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
	replica.Want(t, "v", "GET", "key7")
}

// TestGuardTwoChannels checks that the guard user may use dual-channel replication.
func TestGuardTwoChannels(t *testing.T) {
	resptest.EveryServer(t)
	t.Parallel()
	needsACL(t)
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
	replica.Do(t, "REPLICAOF", "NO", "ONE") // makes the controller start a full synchronization
	replica.Do(t, "FLUSHALL")
	resptest.WaitFor(t, "a copy", func() bool { return linked(t, replica) && replica.Do(t, "GET", "key7") == "v" })
}

// TestGuardOff turns restart-guard off and on. The replicas' credentials follow without a full resynchronization.
func TestGuardOff(t *testing.T) {
	t.Parallel()
	needsACL(t)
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

// TestGuardForbidden checks that without ACL permissions, replication and failover still work, and a notice is raised but not
// recorded in the history.
func TestGuardForbidden(t *testing.T) {
	t.Parallel()
	needsACL(t)
	args := []string{"--user", "tool", "on", ">pw", "~*", "&*", "+@all", "-acl"}
	if f := mustInspect(t, redis.Target{Addr: resptest.StartRedis(t).Addr}); strings.HasPrefix(f.Version, "6.0") {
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

// TestGuardSwitchover checks that every switchover generates a new password and that all replicas reconnect.
func TestGuardSwitchover(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	needsACL(t)
	c := newCluster(t, clusterSpec{replicas: 2})
	c.write(20)
	seen := map[string]bool{c.waitGuarded().password: true}
	for range 3 {
		to := c.others()[0].Addr
		c.mustPromote(Promote{Group: 1, Addr: to})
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

// TestGuardOf checks that each process and promotion gets its own password, and that updates for an earlier one are ignored.
func TestGuardOf(t *testing.T) {
	g := topology.Group{ID: 1, Master: "m:1", Servers: []topology.Server{{Addr: "m:1", RunID: "r1"}, {Addr: "r:1", RunID: "r2"}}}
	s := &topology.State{Settings: topology.Settings{}}
	r := newReconciler(&Controller{}, 1)
	first := r.guardOf(s, g)
	if again := r.guardOf(s, g); again.password != first.password || again.password == "" {
		t.Errorf("another password for nothing")
	}
	first.due = time.Now()
	r.putGuard(first)
	r.renewGuard()
	r.putGuard(first)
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
		if r.putGuard(first); r.guardOf(s, next).password != now.password {
			t.Errorf("%s: what was done for the process of before is kept", name)
		}
	}
}

func TestGuardFindsOutdatedReplicas(t *testing.T) {
	now := time.Now()
	g := topology.Group{ID: 1, Master: "m:1", Servers: []topology.Server{{Addr: "m:1", RunID: "m"}, {Addr: "r:1"}}}
	up := probe.Health{State: probe.StateUp, RunID: "r", At: now, Replication: redis.Replication{Role: redis.RoleReplica, LinkUp: true}}
	down := up
	down.LinkUp = false
	of := func(change func(*probe.Health)) probe.Health { h := up; change(&h); return h }
	on := guard{process: masterProcess(g), password: "p"}
	knows := on
	knows.logins = map[string]replicaLogin{"r:1": {runID: "r", password: "p", at: now.Add(-guardLinkTimeout / 2)}}
	long := on
	long.logins = map[string]replicaLogin{"r:1": {runID: "r", password: "p", at: now.Add(-2 * guardLinkTimeout)}}
	refused := knows
	refused.refused = errors.New("no")
	for _, tc := range []struct {
		name string
		gd   guard
		h    probe.Health
		want bool
	}{
		{"no credentials yet", on, up, true},
		{"up to date", knows, up, false},
		{"restarted", knows, of(func(h *probe.Health) { h.RunID = "other" }), true},
		{"has an old password", guard{process: on.process, password: "q", logins: knows.logins}, up, true},
		{"no link since a moment", knows, down, false},
		{"no link for long", long, down, true},
		{"connected, with old credentials", long, up, false},
		{"not probed since", long, of(func(h *probe.Health) { h.LinkUp, h.At = false, now.Add(-3*guardLinkTimeout) }), false},
		{"down", on, of(func(h *probe.Health) { h.State = probe.StateDown }), false},
		{"says it is a master", on, of(func(h *probe.Health) { h.Role = redis.RoleMaster }), false},
		{"switched off", guard{}, up, true},
		{"switched off, done", guard{logins: map[string]replicaLogin{"r:1": {runID: "r"}}}, down, false},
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

func TestGuardSkipsUnrecordedProcess(t *testing.T) {
	t.Parallel()
	needsACL(t)
	c := newCluster(t, clusterSpec{replicas: 1, asleep: true})
	c.first.Restart(t)
	r := newReconciler(c.control, 1)
	s := c.State()
	gd := r.guardOf(s, s.Groups[1])
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if err := r.allow(ctx, s, s.Groups[1], &gd, keepOthers); err == nil || gd.installed {
		t.Errorf("allowed: %v", err)
	}
	if user, err := c.first.Client(t).Do(t.Context(), "ACL", "GETUSER", guardUser); err != nil || !user.IsNil() {
		t.Errorf("the user is there: %v, %v", user, err)
	}
}
