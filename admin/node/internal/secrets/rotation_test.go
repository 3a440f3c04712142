package secrets_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/raftstore"
	"codis/raftstore/peer"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/testdata/lab/ledger"
)

func secretFile(p *nodetest.Process) string { return filepath.Join(p.Dir, "secret") }

// peerAccepts reports whether a node's peer port accepts a cluster secret.
func peerAccepts(t *testing.T, p *nodetest.Process, secret string) bool {
	t.Helper()
	cluster := nodetest.Retry(t, p.Addr, "CODIS.PEER").Array[0].Text()
	cfg := peer.Config{Secret: []byte(secret), Self: peer.Identity{ID: "visitor"}, HandshakeTimeout: nodetest.Timeout}
	c, err := peer.Visit(t.Context(), cfg, cluster, p.PeerAddr, peer.Identity{ID: p.ID})
	if errors.Is(err, peer.ErrRefused) {
		return false
	}
	nodetest.Must(t, err)
	c.Close()
	return true
}

// accepts reports whether a node or server accepts a password.
func accepts(t *testing.T, options resp.ClientOptions) bool {
	t.Helper()
	c, err := resp.Dial(t.Context(), options)
	if errors.Is(err, resp.ErrAuth) {
		return false
	}
	nodetest.Must(t, err)
	c.Close()
	return true
}

// wantOnlyPassword requires that every managed server accepts the site's current password, and none of the old ones.
func wantOnlyPassword(s *nodetest.Site, old ...string) {
	s.T.Helper()
	for _, v := range nodetest.Attached(s.Settled().Machines...) {
		for _, password := range append(old, s.Password()) {
			if got := accepts(s.T, resp.ClientOptions{Addr: v.Addr, Password: password}); got == slices.Contains(old, password) {
				s.T.Errorf("server %s: accepts %q is %v; the old passwords are %q", v.Addr, password, got, old)
			}
		}
	}
}

// awaitStep waits until a rotation has reached a step or a later one, and returns the leader.
func awaitStep(s *nodetest.Site, name string, step admin.Text) (leader *nodetest.Process) {
	s.T.Helper()
	steps := []admin.Text{"adding", "switching", "retiring", "done"}
	nodetest.WaitFor(s.T, fmt.Sprint("the step ", step), func() error {
		var info admin.Overview
		var all admin.Secrets
		for _, p := range s.Nodes {
			if reply, err := nodetest.Try(s.T, p.Addr, "CODIS.JSON", "CODIS.INFO"); err != nil || json.Unmarshal(reply.Str, &info) != nil || string(info.LeaderID) != p.ID {
				continue
			}
			reply, err := nodetest.Try(s.T, p.Addr, "CODIS.JSON", "CODIS.SECRETS")
			if err != nil || json.Unmarshal(reply.Str, &all) != nil || !slices.ContainsFunc(all.Rotations, func(r admin.Rotation) bool {
				return r.Name == name && slices.Index(steps, r.Step) >= slices.Index(steps, step)
			}) {
				return fmt.Errorf("%s: %v", reply.Str, err)
			}
			leader = p
			return nil
		}
		return errors.New("no leader")
	})
	return leader
}

func newSite(t *testing.T) (*nodetest.Site, admin.Fleet) {
	s := nodetest.NewSite(t, 2, 2, 2)
	nodetest.WaitResult(t, s.Nodes["n1"].Addr, "codis_voters:n1,n2,n3", "CODIS.INFO")
	s.Run("scale --groups 2 --replicas 1")
	s.Fill()
	return s, s.Settled()
}

// TestRotationKeepsClientState rotates both secrets during a migration, and then under clients whose state lives on server
// connections. Replicas log in with the server password here, because the restart guard is off.
func TestRotationKeepsClientState(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	s, before := newSite(t)
	addr, first := s.Nodes["n2"].Addr, s.Password()
	nodetest.RelaxTimeouts(t, addr)
	s.Run("config set restart-guard no durability-replicas 1")
	load := nodetest.StartLoad(t, ledger.Load{Clients: 3, Depth: 5, Interval: 5 * time.Millisecond, Command: nodetest.Increment(20)}, strings.Split(s.Addrs(), ",")...)
	job := nodetest.Do(t, addr, "CODIS.MIGRATE", "0", "511", "2", "KEYS", "100")
	s.API().Expect(200, "POST /secrets/cluster/rotate", "{}")
	s.Run("secret rotate servers")
	awaitStep(s, "cluster", "done")
	nodetest.WaitDone(t, addr, job.Int)
	second := s.Password()

	nodetest.Do(t, addr, "ACL", "SETUSER", "app", "on", ">pw", "~*", "+@all")
	watcher, subscriber, blocked := nodetest.DialNode(t, addr), nodetest.DialNode(t, addr), nodetest.DialNode(t, addr)
	scripts := nodetest.Connect(t, resp.ClientOptions{Addr: addr, User: "app", Password: "pw"})
	runScript := func() {
		if got := nodetest.MustDo(t, scripts, "EVAL", "return redis.call('GET', KEYS[1])", "1", "key:7").Text(); got != "7" {
			t.Errorf("the script returned %q, want 7", got)
		}
	}
	runScript()
	nodetest.MustDo(t, watcher, "WATCH", "watched")
	nodetest.MustDo(t, subscriber, "SUBSCRIBE", "news")
	popped := make(chan string, 1)
	go func() {
		reply, err := blocked.Do(t.Context(), "BLPOP", "list", "0")
		popped <- fmt.Sprint(reply.Strings(), err)
	}()
	var direct []*resp.Client
	for _, v := range nodetest.Attached(before.Machines...) {
		direct = append(direct, nodetest.Connect(t, resp.ClientOptions{Addr: v.Addr, Password: second}))
	}
	learned := make(chan string)
	for _, c := range direct { // each reads the settings until it is closed
		go func() {
			var seen string
			for reply, err := (resp.Reply{}), error(nil); err == nil; time.Sleep(5 * time.Millisecond) {
				if reply, err = c.Do(t.Context(), "CONFIG", "GET", "*[er][pa][au][st][sh]"); !strings.Contains(seen, nodetest.Flat(reply)) {
					seen += nodetest.Flat(reply)
				}
			}
			learned <- seen
		}()
	}
	s.Run("secret rotate servers")
	for range direct {
		select {
		case seen := <-learned:
			if !nodetest.ContainsAll(seen, []string{"requirepass", "masterauth"}) || strings.Contains(seen, s.Password()) {
				t.Errorf("an old connection has read %s; the new password is %s", seen, s.Password())
			}
		case <-time.After(nodetest.Timeout):
			t.Fatal("a connection with the old password is still open")
		}
	}
	runScript()
	runScript() // the first run would not notice that its connection was closed afterwards
	nodetest.MustDo(t, watcher, "MULTI")
	nodetest.MustDo(t, watcher, "SET", "watched", "1")
	if reply := nodetest.MustDo(t, watcher, "EXEC"); len(reply.Array) != 1 {
		t.Errorf("EXEC after WATCH: got %s, want it to succeed", nodetest.Flat(reply))
	}
	nodetest.Do(t, addr, "PUBLISH", "news", "hello")
	if message, err := subscriber.Receive(nodetest.Within(t, nodetest.Timeout)); err != nil || !slices.Contains(message.Strings(), "hello") {
		t.Errorf("the subscriber got %v, %v", message.Strings(), err)
	}
	nodetest.Do(t, addr, "RPUSH", "list", "item")
	if got := <-popped; got != "[list item] <nil>" {
		t.Errorf("BLPOP: got %s", got)
	}
	load.Stop()
	load.WantNoFailures()
	load.Verify(addr)

	wantOnlyPassword(s, first, second)
	for _, v := range nodetest.Attached(before.Machines...) {
		if v.Role == "replica" {
			if got := s.Direct(v.Addr, "CONFIG", "GET", "masterauth").Array[1].Text(); got != s.Password() {
				t.Errorf("replica %s would reconnect with %q, want the current password", v.Addr, got)
			}
		}
	}
	s.VerifyNotRestarted(before)
	s.Run("scale --groups 3")
	wantOnlyPassword(s, first, second)
	s.API().Expect(200, "GET /secrets", "")
}

// TestRotationSurvivesKills kills the leader at each step. For the server password, it also kills the leader's servers once.
func TestRotationSurvivesKills(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	s, before := newSite(t)
	passwords := []string{s.Password()}
	s.Run("secret rotate cluster --no-wait")
	s.Run("secret rotate servers --no-wait")
	for _, at := range []struct {
		name string
		step admin.Text
	}{{"cluster", "adding"}, {"cluster", "retiring"}, {"servers", "switching"}, {"servers", "retiring"}} {
		leader := awaitStep(s, at.name, at.step)
		if leader.Kill(); at.step == "adding" {
			s.PowerOff(leader.ID)
		}
		leader.Start(t)
	}
	awaitStep(s, "cluster", "done")
	awaitStep(s, "servers", "done")
	s.VerifyIntact(before)
	wantOnlyPassword(s, passwords...)

	// A power failure of all machines interrupts the next rotations.
	passwords = append(passwords, s.Password())
	old := nodetest.ReadFile(t, secretFile(s.Nodes["n1"]))
	s.Run("secret rotate servers --no-wait")
	s.Run("secret rotate cluster --no-wait")
	s.PowerOff("n1", "n2", "n3")
	for _, p := range s.Nodes {
		p.Start(t)
	}
	awaitStep(s, "cluster", "done")
	awaitStep(s, "servers", "done")
	s.VerifyIntact(before)
	wantOnlyPassword(s, passwords...)
	current := nodetest.ReadFile(t, secretFile(s.Nodes["n1"]))
	for id, p := range s.Nodes {
		if peerAccepts(t, p, "hush") || peerAccepts(t, p, old) || !peerAccepts(t, p, current) {
			t.Errorf("node %s must accept only the current secret", id)
		}
	}
}

// TestMachineDownDuringRotation checks that a rotation waits for a machine, that FORCE locks it out visibly, and that the documented
// way back works. The machine's servers return with the old password.
func TestMachineDownDuringRotation(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	s, before := newSite(t)
	n1, n3, old := s.Nodes["n1"], s.Nodes["n3"], s.Password()
	nodetest.MakeLeader(t, n1.Addr, "n1")
	s.Run("node drain n3")

	// A server that runs without its node cannot get the new password. Even FORCE must not make it inaccessible.
	n3.Kill()
	s.Run("secret rotate cluster --no-wait")
	s.Run("secret rotate servers --force --no-wait")
	nodetest.WaitResult(t, n1.Addr, "its node n3 has not given it the new password", "CODIS.SECRETS")
	nodetest.WaitResult(t, n1.Addr, "node n3 (unreachable)", "CODIS.SECRETS")
	if !peerAccepts(t, n1, "hush") || s.Password() != old {
		t.Fatal("the old secrets must remain valid while the rotations wait")
	}
	s.PowerOff("n3")
	awaitStep(s, "servers", "done")
	s.Run("secret rotate cluster --force")
	nodetest.WaitResult(t, n1.Addr, "rotation of the cluster secret done, without node n3", "CODIS.HISTORY")

	n3.Start(t)
	n3.WaitLog(t, "level=ERROR", raftstore.SecretAdvice)
	nodetest.AwaitWarning(t, n3.Addr, "secret-rejected", raftstore.SecretAdvice)
	nodetest.AwaitWarning(t, n1.Addr, "node-unreachable", raftstore.SecretAdvice)
	nodetest.WantText(t, fmt.Sprint(n3.Ready(t)), raftstore.SecretAdvice)

	n3.Kill()
	nodetest.Must(t, os.WriteFile(secretFile(n3), []byte(nodetest.ReadFile(t, secretFile(n1))+"\r\n"), 0o600))
	n3.Start(t)
	s.VerifyIntact(before)
	wantOnlyPassword(s, old)
	if peerAccepts(t, n3, "hush") {
		t.Error("n3 accepts the retired secret that its flags still name")
	}
	nodetest.AwaitWarning(t, n1.Addr, "secret-retired", "node n3")
}

// TestRemovedMachineIsLockedOut checks that neither the secret nor the token of a removed node lets it return after a rotation.
func TestRemovedMachineIsLockedOut(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	n1 := nodetest.StartProcess(t, "n1")
	n1.WaitReady(t)
	withToken := func(id string) *nodetest.Process {
		_, token := nodetest.RunBinary(t, "node", "token", "--addr", n1.Addr)
		p := nodetest.NewProcess(t, nodetest.Binary(t), id, "--join", n1.Addr, "--token", strings.TrimSpace(token))
		p.DeleteFlag("--secret")
		p.Start(t)
		p.WaitLease(t)
		return p
	}
	n2 := withToken("n2")
	nodetest.Retry(t, n1.Addr, "CODIS.NODE", "REMOVE", "n2")
	nodetest.WaitExit(t, n2.Process)
	nodetest.WantExit(t, 0, "retiring the old value", "secret", "rotate", "cluster", "--addr", n1.Addr)
	nodetest.WantExit(t, 1, "no managed servers", "secret", "rotate", "servers", "--addr", n1.Addr)

	nodetest.WantExit(t, 0, "reset", "node", "reset", "--yes", "--dir", n2.Dir)
	n2.Start(t)
	n2.WaitLog(t, "waiting to join", raftstore.SecretAdvice)
	n2.Kill()
	nodetest.Must(t, os.Remove(secretFile(n2)))
	n2.Start(t)
	nodetest.WantText(t, nodetest.WaitExit(t, n2.Process), "predates a rotation")
	_, token := nodetest.RunBinary(t, "node", "token", "--addr", n1.Addr)
	n2.SetFlag("--token", strings.TrimSpace(token))
	n2.Start(t)
	n2.WaitLease(t)

	// A node that joins with a token has no outdated configuration, even after further rotations.
	n3 := withToken("n3")
	nodetest.WantExit(t, 0, "OK", "secret", "rotate", "cluster", "--addr", n1.Addr)
	if _, out := nodetest.RunBinary(t, "secrets", "--addr", n3.Addr); !strings.Contains(out, "node n1 names a retired") || strings.Contains(out, "node n3") {
		t.Errorf("want only n1 to be listed:\n%s", out)
	}
}

// TestRecoveryFromBeforeRotation recovers from a node that has missed both rotations. The servers keep running, and must return to
// the password that the recovered topology has.
func TestRecoveryFromBeforeRotation(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	s := nodetest.NewSite(t, 1, 1, 0)
	n1, n2, stale := s.Nodes["n1"], s.Nodes["n2"], s.Nodes["n3"]
	nodetest.WaitResult(t, n1.Addr, "codis_voters:n1,n2,n3", "CODIS.INFO")
	s.Run("scale --groups 1 --replicas 1")
	s.Fill()
	before := s.Settled()
	nodetest.Do(t, n1.Addr, "CODIS.USER", "SET", "former", "on", ">pw", "role:admin")
	token := strings.TrimSpace(s.Run("node token"))
	nodetest.WaitFor(t, "equal topologies", func() error { return nodetest.SameTopology(t, []string{n1.Addr, n2.Addr, stale.Addr}) })
	nodetest.WaitText(t, stale.Addr, "CODIS.HISTORY", "token")
	stale.Stop(nodetest.Within(t, nodetest.Timeout))
	s.Run("user delete former")
	s.Run("secret rotate cluster --force")
	s.Run("secret rotate servers")
	lost := s.Password()
	n1.Kill()
	n2.Kill()
	nodetest.WantExit(t, 0, "", "recover", "--yes", "--dir", stale.Dir)
	nodetest.Must(t, os.WriteFile(secretFile(stale), []byte(nodetest.ReadFile(t, secretFile(n1))), 0o600))
	stale.Start(t)
	for _, p := range []*nodetest.Process{n1, n2} {
		nodetest.WantExit(t, 0, "", "node", "reset", "--yes", "--dir", p.Dir)
		p.Start(t)
	}
	s.VerifyNotRestarted(before)
	wantOnlyPassword(s, lost)

	joiner := nodetest.NewProcess(t, nodetest.Binary(t), "n4", "--join", stale.Addr, "--token", token)
	joiner.DeleteFlag("--secret")
	joiner.Start(t)
	nodetest.WantText(t, nodetest.WaitExit(t, joiner.Process), "token")
	w := nodetest.AwaitWarning(t, n1.Addr, "credentials-rolled-back", "user former had been deleted", "cluster secret had been rotated", "server password had been rotated")
	for _, command := range w.Remedy.Commands {
		nodetest.Retry(t, n1.Addr, command...)
	}
	awaitStep(s, "cluster", "done")
	awaitStep(s, "servers", "done")
	if info := s.Run("info"); strings.Contains(info, "brought back") {
		t.Error("the remedy has not resolved the problem")
	}
}

// TestRemovedMachineGetsNoWrites removes a node that has a replica, in a cluster without room for another one.
func TestRemovedMachineGetsNoWrites(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	s := nodetest.NewSite(t, 1, 1, 1)
	nodetest.WaitResult(t, s.Nodes["n1"].Addr, "codis_voters:n1,n2,n3", "CODIS.INFO")
	s.Run("scale --groups 1 --replicas 2")
	s.Fill()
	f := s.Settled()
	owner := nodetest.MasterNode(f, "n1", "n2", "n3")
	addr, master := s.Nodes[owner].Addr, nodetest.MachineOf(f, owner).Servers[0].Addr
	others := slices.DeleteFunc(f.Machines, func(m admin.Machine) bool { return m.Node == owner })
	frozen := others[0].Servers[0]
	awaitReplicas := func(n int) {
		t.Helper()
		nodetest.WaitFor(t, "the master's replicas", func() error {
			return nodetest.Lacks(s.Direct(master, "INFO", "replication").Text(), fmt.Sprintf("connected_slaves:%d\r", n))
		})
	}

	resptest.Freeze(t, int(*frozen.PID))
	t.Cleanup(func() { _ = syscall.Kill(int(*frozen.PID), syscall.SIGKILL) })
	s.Nodes[others[0].Node].Kill()
	s.Run("node remove --force " + others[0].Node)
	nodetest.Must(t, os.Remove(filepath.Join(s.Nodes[others[0].Node].Dir, "servers", "password"))) // s.Password would find it after the rotation
	nodetest.WaitText(t, addr, "CODIS.HISTORY", "disconnected former replicas", frozen.Addr)
	s.Await("the leader to give up stopping it", func(f admin.Fleet) bool { return len(nodetest.MachineOf(f, others[0].Node).Servers) == 0 })
	nodetest.Must(t, syscall.Kill(int(*frozen.PID), syscall.SIGCONT))
	nodetest.WaitFor(t, "the former replica to be rejected", func() error {
		if _, err := nodetest.Try(t, frozen.Addr, "PING"); errors.Is(err, syscall.ECONNREFUSED) { // it has read a pending SHUTDOWN
			return nil
		}
		return nodetest.Lacks(nodetest.Flat(s.Direct(master, "ACL", "LOG")), "auth", "codis-replica")
	})
	awaitReplicas(1)

	t.Log("a replica with the server password is reported, and disconnected by a rotation")
	_, port, _ := strings.Cut(master, ":")
	foreign := resptest.StartRedis(t, "--replicaof", "127.0.0.1", port, "--masterauth", s.Password())
	nodetest.AwaitWarning(t, addr, "unknown-replica", foreign.Addr)
	s.Run("secret rotate servers")
	nodetest.WaitFor(t, "its link to close", func() error { return nodetest.Lacks(foreign.Do(t, "INFO", "replication"), "master_link_status:down") })
	awaitReplicas(1)
}

func TestRotationDoesNotWaitForARemovedNode(t *testing.T) {
	resptest.EveryServer(t)
	t.Parallel()
	s := nodetest.NewSite(t, 1, 1, 1)
	nodetest.WaitResult(t, s.Nodes["n1"].Addr, "codis_voters:n1,n2,n3", "CODIS.INFO")
	s.Run("scale --groups 1 --replicas 2")
	id := map[bool]string{true: "n2", false: "n3"}[nodetest.MasterNode(s.Settled(), "n3") == "n3"]
	s.Nodes[id].Stop(nodetest.Within(t, nodetest.Timeout)) // its server keeps running
	s.Run("node remove --force " + id)
	s.Run("secret rotate servers")
	nodetest.WantText(t, s.Run("history"), "detached", "rotation of the server password done")
}
