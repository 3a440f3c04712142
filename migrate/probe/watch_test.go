package probe_test

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"codis/migrate/fence"
	"codis/migrate/position"
	"codis/migrate/probe"
	"codis/migrate/probe/probetest"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/router/secure"
	"codis/router/secure/securetest"
)

func TestProberReplicas(t *testing.T) {
	t.Parallel()
	m := resptest.StartRedis(t)
	r := m.StartReplica(t)
	other := resptest.StartRedis(t)
	stray := other.StartReplica(t)
	p := probetest.New(t, probetest.Quick(), target(m), target(r), target(stray))

	h := probetest.Wait(t, p, r.Addr, "a lag", func(h probe.Health) bool { return h.LagBytes != probe.LagUnknown })
	if !h.FreshReplica(m.Addr, 1<<20) || h.Version == "" || h.RunID == "" || h.Err != nil {
		t.Errorf("got %+v, want a fresh replica of %s", h, m.Addr)
	}
	if h := p.Snapshot()[m.Addr]; h.State != probe.StateUp || h.Role != redis.RoleMaster || h.LagBytes != 0 {
		t.Errorf("got %+v", h)
	}
	// This replica's master is not probed, so the lag is unknown.
	if h := probetest.WaitState(t, p, stray.Addr, probe.StateUp); !h.LinkUp || h.Follows != "" || h.LagBytes != probe.LagUnknown {
		t.Errorf("got %+v", h)
	}

	// A paused replica falls behind, and then catches up.
	big := strings.Repeat("x", 1<<20)
	r.Pause(t)
	probetest.WaitState(t, p, r.Addr, probe.StateDown)
	for i := range 4 {
		m.Do(t, "SET", fmt.Sprint("big", i), big)
	}
	r.Continue(t)
	probetest.Wait(t, p, r.Addr, "the end of the lag", func(h probe.Health) bool {
		return h.Offset > 4<<20 && h.FreshReplica(m.Addr, 100)
	})

	// When the master dies, the link breaks and the replica must not serve reads.
	m.Kill()
	probetest.WaitState(t, p, m.Addr, probe.StateDown)
	probetest.Wait(t, p, r.Addr, "a broken link", func(h probe.Health) bool { return h.State == probe.StateUp && !h.LinkUp })
	// The master restarts empty, with a new run ID and replication ID.
	before := p.Snapshot()[m.Addr].RunID
	m.Restart(t)
	probetest.Wait(t, p, m.Addr, "another run id", func(h probe.Health) bool { return h.State == probe.StateUp && h.RunID != before })
	probetest.Wait(t, p, r.Addr, "a new link", func(h probe.Health) bool { return h.FreshReplica(m.Addr, 100) })

	// A replica of another master is not fresh for this group.
	p.SetServers([]redis.Target{target(m), target(r), target(other)})
	r.Do(t, "REPLICAOF", "127.0.0.1", fmt.Sprint(other.Port))
	h = probetest.Wait(t, p, r.Addr, "its new master", func(h probe.Health) bool { return h.Follows == other.Addr })
	if h.FreshReplica(m.Addr, 1<<30) {
		t.Errorf("got %+v: it no longer follows %s", h, m.Addr)
	}
	if _, ok := p.Snapshot()[stray.Addr]; ok {
		t.Error("a server that is no longer probed is in the snapshot")
	}
}

// A replica without a config file restarts as a master. Its data still counts, but cannot be read until it is loaded.
func TestHeartbeatIsReadAfterLoading(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	for _, sites := range []bool{false, true} {
		s := resptest.StartRedis(t, "--enable-debug-command", "yes", "--rdbcompression", "no", "--key-load-delay", "20000", "--loading-process-events-interval-bytes", "1024")
		s.Do(t, "SET", fence.HeartbeatKey, position.Heartbeat{Origin: "c/1", Epoch: 7, ReplID: "h", Offset: 900, At: 1}.String())
		s.Do(t, "EVAL", "for i = 1, 2000 do redis.call('SET', i, string.rep('x', 1024)) end", "0")
		go s.Client(t).Do(t.Context(), "DEBUG", "RELOAD") // Restart would wait for the load
		resptest.WaitFor(t, "the load", func() bool { return strings.Contains(s.Do(t, "INFO", "persistence"), "\nloading:1") })
		p := probetest.New(t, probetest.Quick())
		p.ReadHeartbeats(sites)
		p.SetServers([]redis.Target{target(s)})
		probetest.WaitState(t, p, s.Addr, probe.StateLoading)
		s.Do(t, "CONFIG", "SET", "key-load-delay", "0")
		if h := probetest.WaitState(t, p, s.Addr, probe.StateUp).Heartbeat; h.Epoch != 7 || h.Offset != 900 {
			t.Errorf("sites=%t: got %+v, want the stored heartbeat", sites, h)
		}
	}
}

func TestProberDownAndBack(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t)
	p := probetest.New(t, probetest.Quick(), target(s))
	probetest.WaitState(t, p, s.Addr, probe.StateUp)

	s.Pause(t)
	h := probetest.WaitState(t, p, s.Addr, probe.StateSuspect)
	if !errors.Is(h.Err, redis.ErrUnreachable) || h.Failures != 1 {
		t.Errorf("got %+v", h)
	}
	probetest.WaitState(t, p, s.Addr, probe.StateDown)
	s.Continue(t)
	probetest.WaitState(t, p, s.Addr, probe.StateUp)

	s.Kill()
	if h := probetest.WaitState(t, p, s.Addr, probe.StateDown); h.Err == nil || !strings.Contains(h.Err.Error(), s.Addr) {
		t.Errorf("got error %v", h.Err)
	}
	s.Restart(t)
	probetest.WaitState(t, p, s.Addr, probe.StateUp)
}

func TestProberBusy(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t, "--busy-reply-threshold", "10")
	p := probetest.New(t, probetest.Quick(), target(s))
	probetest.WaitState(t, p, s.Addr, probe.StateUp)
	c := s.Client(t)
	ended := make(chan struct{})
	go func() { // exits after SCRIPT KILL below
		defer close(ended)
		_, _ = c.Do(context.WithoutCancel(t.Context()), "EVAL", "while true do end", "0")
	}()
	if h := probetest.WaitState(t, p, s.Addr, probe.StateBusy); h.Role != redis.RoleMaster || !errors.Is(h.Err, redis.ErrBusy) {
		t.Errorf("got %+v", h)
	}
	// A prober that first connects while the server is busy also treats it as alive.
	p2 := probetest.New(t, probetest.Quick(), target(s))
	probetest.WaitState(t, p2, s.Addr, probe.StateBusy)
	s.Do(t, "SCRIPT", "KILL")
	<-ended
	probetest.WaitState(t, p, s.Addr, probe.StateUp)
	probetest.Wait(t, p2, s.Addr, "run id", func(h probe.Health) bool { return h.State == probe.StateUp && h.RunID != "" })
}

// TestHung checks that a server that accepts connections is reported as hung, with the blocking command, while a dead or
// unreachable one is down.
func TestHung(t *testing.T) {
	t.Parallel()
	busy, dead, gone := resptest.StartRedis(t, "--slowlog-log-slower-than", "100000"), resptest.StartRedis(t), resptest.StartRedis(t)
	p := probetest.New(t, probetest.Quick(), target(busy), target(dead), target(gone))
	p.SetPace(probe.Patience{Down: 600 * time.Millisecond, Busy: time.Minute}, nil)
	for _, s := range []*resptest.Server{busy, dead, gone} {
		probetest.WaitState(t, p, s.Addr, probe.StateUp)
	}
	gone.CutOff(t)
	dead.Kill()
	client := busy.Client(t)
	blocked := make(chan error, 1)
	go func() { // exits with the script
		_, err := client.Do(context.Background(), "EVAL", "local t=redis.call('TIME')[1]+0 while redis.call('TIME')[1]-t<3 do end", "1", "secret-key")
		blocked <- err
	}()
	probetest.Wait(t, p, busy.Addr, "the script", func(h probe.Health) bool { return h.State == probe.StateHung && h.Contact == probe.ContactAccepted })
	probetest.Wait(t, p, dead.Addr, "the refusal", func(h probe.Health) bool { return h.State == probe.StateDown && h.Contact == probe.ContactRefused })
	probetest.Wait(t, p, gone.Addr, "the loss of the host", func(h probe.Health) bool { return h.State == probe.StateDown && h.Contact == probe.ContactNone })
	if err := <-blocked; err != nil {
		t.Fatal(err)
	}
	h := probetest.Wait(t, p, busy.Addr, "the culprit", func(h probe.Health) bool { return h.State == probe.StateUp && h.Blocked.Command != "" })
	if text := h.Blocked.String(); !strings.HasPrefix(text, `"EVAL local t=`) || strings.Contains(text, "secret") || h.Blocked.Took < time.Second {
		t.Errorf("blocked by %s", text)
	}
}

func TestProberLogin(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t, "--requirepass", "secret")
	p := probetest.New(t, probetest.Quick(), target(s))
	if h := probetest.WaitState(t, p, s.Addr, probe.StateDenied); !errors.Is(h.Err, redis.ErrAuth) {
		t.Errorf("got %+v", h)
	}
	p.SetServers([]redis.Target{withPassword(s, "", "secret")})
	probetest.WaitState(t, p, s.Addr, probe.StateUp)
	p.SetServers([]redis.Target{withPassword(s, "", "wr0ng-one")})
	if h := p.Snapshot()[s.Addr]; h.Role != redis.RoleMaster {
		t.Errorf("got %+v: what was known is forgotten", h)
	}
	if h := probetest.WaitState(t, p, s.Addr, probe.StateDenied); !errors.Is(h.Err, redis.ErrAuth) || strings.Contains(h.Err.Error(), "wr0ng-one") {
		t.Errorf("got error %v", h.Err)
	}
}

// TestAnyReplyMeansAlive covers SAFETY F1. It uses fakes, because a real server cannot be kept loading; TestProberBusy covers a
// real -BUSY.
func TestAnyReplyMeansAlive(t *testing.T) {
	t.Parallel()
	replica := []string{"role:slave", "master_host:127.0.0.1", "master_port:1", "master_link_status:down", "master_replid:a"}
	for _, tc := range []struct {
		name string
		fake *resptest.Scripted
		want probe.State
		role redis.Role
		kind error
	}{
		{"loading", resptest.FakeInfo(t, "-LOADING Redis is loading the dataset in memory\r\n", "role:master"), probe.StateLoading, redis.RoleMaster, redis.ErrLoading},
		{"no master", resptest.FakeInfo(t, "-MASTERDOWN Link with MASTER is down\r\n", replica...), probe.StateUp, redis.RoleReplica, nil},
		{"copying", resptest.FakeInfo(t, "+PONG\r\n", append(replica, "master_sync_in_progress:1")...), probe.StateSyncing, redis.RoleReplica, nil},
		{"loading its copy", resptest.FakeInfo(t, "-LOADING x\r\n", append(replica, "master_sync_in_progress:1")...), probe.StateLoading, redis.RoleReplica, redis.ErrLoading},
		{"PING renamed", resptest.FakeInfo(t, "-ERR unknown command\r\n", "role:master"), probe.StateUp, redis.RoleMaster, nil},
		{"INFO forbidden", resptest.StartFake(t, "", func(string) string { return "-NOPERM no\r\n" }), probe.StateDenied, redis.RoleUnknown, redis.ErrPermission},
		{"maxclients", resptest.StartFake(t, "-ERR max number of clients reached\r\n"+resptest.HangUp, nil), probe.StateDenied, redis.RoleUnknown, redis.ErrRefused},
		{"protected mode", resptest.StartFake(t, "-DENIED Redis is running in protected mode\r\n"+resptest.HangUp, nil), probe.StateDenied, redis.RoleUnknown, redis.ErrRefused},
		{"no Redis", resptest.StartFake(t, "", func(string) string { return "HTTP/1.1 400\r\n" }), probe.StateDown, redis.RoleUnknown, redis.ErrNotRedis},
		{"hangs up", resptest.StartFake(t, resptest.HangUp, nil), probe.StateDown, redis.RoleUnknown, redis.ErrUnreachable},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p := probetest.New(t, probetest.Quick(), redis.Target{Addr: tc.fake.Addr})
			h := probetest.WaitState(t, p, tc.fake.Addr, tc.want)
			if h.Role != tc.role {
				t.Errorf("got %+v, want role %v", h, tc.role)
			}
			if tc.kind == nil && h.Err != nil || tc.kind != nil && !errors.Is(h.Err, tc.kind) {
				t.Errorf("got error %v, want kind %v", h.Err, tc.kind)
			}
		})
	}
}

// TestClosedConnectionIsNoFailure checks that the server may close the connection between two probes.
func TestClosedConnectionIsNoFailure(t *testing.T) {
	t.Parallel()
	f := resptest.FakeInfo(t, "+PONG\r\n", "role:master", "master_replid:a")
	p := probetest.New(t, probetest.Quick(), redis.Target{Addr: f.Addr})
	since := probetest.WaitState(t, p, f.Addr, probe.StateUp).Since
	for range 5 {
		at := p.Snapshot()[f.Addr].At
		f.HangUp()
		h := probetest.Wait(t, p, f.Addr, "next probes", func(h probe.Health) bool { return h.At.Sub(at) > 50*time.Millisecond })
		if !h.Since.Equal(since) {
			t.Fatalf("got up since %v, want %v", h.Since, since)
		}
	}
}

// TestSuspendedProbeIsRepeated checks that a probe during which this node was suspended does not count as a failure.
func TestSuspendedProbeIsRepeated(t *testing.T) {
	t.Parallel()
	f := resptest.FakeInfo(t, "+PONG\r\n", "role:master", "master_replid:a")
	var still atomic.Bool
	cfg := probetest.Quick()
	cfg.Timeout = 300 * time.Millisecond
	cfg.Acknowledged = func(string) uint64 { // called during the probe
		if still.CompareAndSwap(true, false) {
			time.Sleep(2 * cfg.Timeout) // simulates a stalled virtual machine
		}
		return 0
	}
	p := probetest.New(t, cfg, redis.Target{Addr: f.Addr})
	up := probetest.WaitState(t, p, f.Addr, probe.StateUp)
	still.Store(true)
	h := probetest.Wait(t, p, f.Addr, "the next probes", func(h probe.Health) bool { return h.At.Sub(up.At) > 2*cfg.Timeout })
	if !h.Since.Equal(up.Since) {
		t.Errorf("got up since %v, want %v", h.Since, up.Since)
	}
}

func TestProberBacksOff(t *testing.T) {
	t.Parallel()
	var dials atomic.Int64
	f := resptest.StartFake(t, "", func(string) string { dials.Add(1); return "-NOAUTH Authentication required.\r\n" })
	cfg := probetest.Quick()
	cfg.Interval, cfg.MaxBackoff = 10*time.Millisecond, time.Hour
	begin := time.Now()
	p := probetest.New(t, cfg, redis.Target{Addr: f.Addr})
	probetest.WaitState(t, p, f.Addr, probe.StateDenied)
	time.Sleep(300 * time.Millisecond) // the test counts probes over a period
	// Delays of 10, 20, 40, 80 and 160 ms give 6 or 7 probes of 4 commands, instead of 30 without backoff.
	n, took := dials.Load()/4, time.Since(begin)
	if n > int64(took/cfg.Interval)/3 {
		t.Errorf("got %d probes in %v", n, took)
	}
}

// TestCloseLeavesNothing is not parallel, because it inspects all goroutines of the process.
// A setting that changes on a master and on its replica must not seem to differ until both are inspected again.
func TestBacklogSizeIsCurrent(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t)
	p := probetest.New(t, probetest.Quick(), target(s))
	probetest.Wait(t, p, s.Addr, "the settings", func(h probe.Health) bool { return h.Capabilities.Known })
	s.Do(t, "CONFIG", "SET", "repl-backlog-size", "7mb")
	changed := time.Now()
	probetest.Wait(t, p, s.Addr, "a later probe", func(h probe.Health) bool { return h.Load.Told.After(changed) })
	if got := p.Snapshot()[s.Addr].Backlog; got != 7<<20 {
		t.Errorf("the backlog has %d bytes", got)
	}
}

func TestCloseLeavesNothing(t *testing.T) {
	resptest.CheckLeaks(t)
	s := resptest.StartRedis(t)
	hung := resptest.StartRedis(t)
	targets := []redis.Target{target(s), target(hung), {Addr: "127.0.0.1:1"}}
	for i := range 100 { // nothing listens on these ports
		targets = append(targets, redis.Target{Addr: fmt.Sprint("127.0.0.1:", 2+i), Auth: topology.Credentials{Password: "p"}})
	}
	cfg := probetest.Quick()
	cfg.Timeout = time.Minute // Close must not wait for this
	p := probetest.New(t, cfg, targets...)
	probetest.WaitState(t, p, hung.Addr, probe.StateUp)
	hung.Pause(t)
	resptest.WaitFor(t, "the probe that hangs", func() bool { return time.Since(p.Snapshot()[hung.Addr].At) > 60*time.Millisecond })
	for range 20 {
		p.SetServers(targets[:1])
		p.SetServers(targets)
	}
	start := time.Now()
	p.Close()
	p.Close()
	p.SetServers(targets)
	if d := time.Since(start); d > cfg.Timeout/2 {
		t.Errorf("Close took %v", d)
	}
	if len(p.Snapshot()) == 0 {
		t.Error("the last snapshot is gone")
	}
}

func TestProberConfigValidate(t *testing.T) {
	t.Parallel()
	if err := probe.DefaultConfig().Validate(); err != nil {
		t.Error(err)
	}
	for name, change := range map[string]func(*probe.Config){
		"Interval":     func(c *probe.Config) { c.Interval = 0 },
		"Timeout":      func(c *probe.Config) { c.Timeout = -1 },
		"PublishEvery": func(c *probe.Config) { c.PublishEvery = 0 },
		"MaxBackoff":   func(c *probe.Config) { c.MaxBackoff = 1 },
		"DownFailures": func(c *probe.Config) { c.DownFailures = 0 },
	} {
		cfg := probe.DefaultConfig()
		change(&cfg)
		if err := cfg.Validate(); err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("%s: got %v", name, err)
		}
		if _, err := probe.New(cfg); err == nil {
			t.Errorf("%s: a prober was made", name)
		}
	}
}

func TestSnapshotIsImmutable(t *testing.T) {
	t.Parallel()
	f := resptest.FakeInfo(t, "+PONG\r\n", "role:master", "master_replid:a")
	p := probetest.New(t, probetest.Quick(), redis.Target{Addr: f.Addr})
	old := p.Snapshot()
	if len(old) > 1 {
		t.Fatalf("got %v", old)
	}
	was, had := old[f.Addr]
	probetest.WaitState(t, p, f.Addr, probe.StateUp)
	if now, has := old[f.Addr]; has != had || !reflect.DeepEqual(now, was) {
		t.Errorf("a snapshot that was handed out has changed from %+v to %+v", was, now)
	}
	p.SetServers(nil)
	resptest.WaitFor(t, "an empty snapshot", func() bool { return len(p.Snapshot()) == 0 })
}

func target(s *resptest.Server) redis.Target { return redis.Target{Addr: s.Addr} }

func withPassword(s *resptest.Server, user, password string) redis.Target {
	return redis.Target{Addr: s.Addr, Auth: topology.Credentials{User: user, Password: password}}
}

// TestUnusedServersAreProbedRarely checks the reduced rate, and that Show restores the full one.
func TestUnusedServersAreProbedRarely(t *testing.T) {
	t.Parallel()
	used, other := resptest.StartRedis(t), resptest.StartRedis(t)
	cfg := probetest.Quick()
	p := probetest.New(t, cfg)
	p.SetPace(probe.Patience{Down: time.Minute}, func(addr string) bool { return addr == used.Addr })
	p.SetServers([]redis.Target{target(used), target(other)})
	for _, s := range []*resptest.Server{used, other} {
		probetest.Wait(t, p, s.Addr, "the first probe", func(h probe.Health) bool { return h.Version != "" })
	}
	commands := func(s *resptest.Server) int64 {
		return resp.ParseInfo(s.Do(t, "INFO", "stats")).Int("total_commands_processed")
	}
	// A stall of the machine lowers the full rate, so any period may show the ratio.
	resptest.WaitFor(t, "a period with five times as many commands at the server in use", func() bool {
		frequent, rare := commands(used), commands(other)
		time.Sleep(time.Second) // the test counts commands over a period
		frequent, rare = commands(used)-frequent, commands(other)-rare
		return rare > 1 && 5*rare <= frequent
	})
	var last time.Time
	probetest.Wait(t, p, other.Addr, "two probes at the full rate", func(h probe.Health) bool {
		p.Show()
		gap := h.At.Sub(last)
		last = h.At
		return gap > 0 && gap < 5*cfg.Interval // the reduced rate is one per ten intervals
	})
}

// TestDowntimeExcludesUnprobedTime checks that the gap before a rare probe does not count as downtime.
func TestDowntimeExcludesUnprobedTime(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t)
	cfg := probetest.Quick()
	cfg.Interval, cfg.Timeout, cfg.MaxBackoff = 100*time.Millisecond, 100*time.Millisecond, 200*time.Millisecond
	p := probetest.New(t, cfg)
	p.SetPace(probe.Patience{Down: time.Minute}, func(string) bool { return false })
	p.SetServers([]redis.Target{target(s)})
	probetest.WaitState(t, p, s.Addr, probe.StateUp)
	time.Sleep(5 * cfg.Interval) // lets time pass without a probe
	killed := time.Now()
	s.Kill()
	p.Look(s.Addr)
	h := probetest.Wait(t, p, s.Addr, "a failed probe", func(h probe.Health) bool { return h.Failures > 0 })
	now := time.Now()
	if downtime, most := h.Silence(now), now.Sub(killed)+cfg.Interval; downtime > most {
		t.Errorf("down for %v, while it was killed %v ago", downtime, now.Sub(killed))
	}
}

func TestProberReportsRenewedCertificate(t *testing.T) {
	resptest.Reference(t)
	t.Parallel()
	ca, port := securetest.NewAuthority(t), fmt.Sprint(resptest.FreePort(t))
	expiry := time.Now().Add(time.Hour).Truncate(time.Second)
	setExpiry := func(c *x509.Certificate) { c.NotAfter = expiry }
	files, addr := ca.Issue(t, setExpiry), "127.0.0.1:"+port
	s := resptest.StartRedis(t, "--tls-port", port, "--tls-cert-file", files.Cert, "--tls-key-file", files.Key, "--tls-auth-clients", "no")
	cfg := probetest.Quick()
	cfg.Interval = 2 * time.Millisecond
	p := probetest.New(t, cfg, redis.Target{Addr: addr, TLS: secure.Client{On: true, Files: secure.Files{CA: ca.File}}})
	reported := func(h probe.Health) bool { return h.CertificateExpiry.Equal(expiry) }
	probetest.Wait(t, p, addr, "the first certificate", reported)
	expiry = expiry.Add(time.Hour)
	ca.Renew(t, files, setExpiry)
	s.Do(t, "CONFIG", "SET", "tls-cert-file", files.Cert)
	probetest.Wait(t, p, addr, "the renewed certificate", reported)
}

// TestProberFollowsAName changes where new connections to a host name lead, as a DNS update does.
func TestProberFollowsAName(t *testing.T) {
	t.Parallel()
	old, current := resptest.StartRedis(t), resptest.StartRedis(t)
	var to atomic.Pointer[resptest.Server]
	to.Store(old)
	name := resptest.StartScripted(t, resptest.Script{Greet: func(in net.Conn) bool { resptest.Forward(in, in, to.Load().Addr); return false }})
	addr := strings.Replace(name.Addr, "127.0.0.1", "localhost", 1)
	p := probetest.New(t, probetest.Quick(), redis.Target{Addr: addr})
	probetest.WaitState(t, p, addr, probe.StateUp)
	to.Store(current)
	runID := resp.ParseInfo(current.Do(t, "INFO", "server"))["run_id"]
	probetest.Wait(t, p, addr, "the other server", func(h probe.Health) bool { return h.RunID == runID })
}
