package redis

import (
	"context"
	"maps"
	"strings"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

func TestInspectMasterAndReplica(t *testing.T) {
	t.Parallel()
	m := resptest.StartRedis(t, "--databases", "20")
	c := m.Client(t)
	for _, cmd := range [][]string{{"SET", "a", "1"}, {"SET", "b", "1"}, {"SELECT", "3"}, {"SET", "c", "1"}} {
		resptest.Do(t, c, cmd...)
	}
	r := m.StartReplica(t)

	f := mustInspect(t, target(m))
	if f.Role != RoleMaster || f.Replicas != 1 || f.Databases != 20 || f.RunID == "" || f.ReplID == "" || f.Version == "" || !strings.EqualFold(f.Product, resptest.ServerVersion(t).Product) {
		t.Errorf("master: got %+v", f)
	}
	if want := map[int]int64{0: 2, 3: 1}; !maps.Equal(f.Keys, want) {
		t.Errorf("master: got keys %v, want %v", f.Keys, want)
	}
	if resptest.ServerVersion(t).AtLeast(6, 2) && !f.ClockKnown || f.ClockSkew.Abs() > time.Second {
		t.Errorf("master: got clock skew %v, %v on one host", f.ClockSkew, f.ClockKnown)
	}

	g := mustInspect(t, target(r))
	if g.Role != RoleReplica || g.MasterAddr != m.Addr || !g.LinkUp || g.Syncing || g.ReplID != f.ReplID {
		t.Errorf("replica: got %+v", g)
	}
	if g.MasterRunID != f.RunID || g.MasterRole != RoleMaster {
		t.Errorf("replica: got master %v %q, want run id %q", g.MasterRole, g.MasterRunID, f.RunID)
	}
	if g.Databases != 16 {
		t.Errorf("replica: got %d databases", g.Databases)
	}

	t.Run("master is down", func(t *testing.T) {
		m.Kill()
		resptest.WaitFor(t, "the link to break", func() bool { return !mustInspect(t, target(r)).LinkUp })
		if g := mustInspect(t, target(r)); g.MasterRunID != "" {
			t.Errorf("got %+v", g)
		}
	})
	t.Run("master is down and stale reads are disabled", func(t *testing.T) {
		r.Do(t, "CONFIG", "SET", "replica-serve-stale-data", "no")
		if g := mustInspect(t, target(r)); g.Role != RoleReplica || g.LinkUp {
			t.Errorf("got %+v", g)
		}
	})
}

func TestInspectAccess(t *testing.T) {
	t.Parallel()
	open := resptest.StartRedis(t)
	locked := resptest.StartRedis(t, "--requirepass", "secret")
	locked.Do(t, "ACL", "SETUSER", "codis", "on", ">pw", "~*", "+@all")
	locked.Do(t, "ACL", "SETUSER", "modest", "on", ">pw", "~*", "+ping", "+info")
	locked.Do(t, "ACL", "SETUSER", "blind", "on", ">pw", "~*", "+ping")
	for _, tc := range []struct {
		name       string
		target     Target
		kind       error
		substrings []string
	}{
		{"no password needed", target(open), nil, nil},
		{"password not needed but given", withPassword(open, "", "secret"), ErrAuth, []string{"has no password", "CODIS.GROUP AUTH"}},
		{"password", withPassword(locked, "", "secret"), nil, nil},
		{"user and password", withPassword(locked, "codis", "pw"), nil, nil},
		{"no password", target(locked), ErrAuth, []string{"requires a password", "backend-password"}},
		{"wrong password", withPassword(locked, "", "wr0ng-one"), ErrAuth, []string{"wrong user name or password", "CODIS.GROUP AUTH"}},
		{"no CONFIG and no CLIENT", withPassword(locked, "modest", "pw"), nil, nil},
		{"no INFO", withPassword(locked, "blind", "pw"), ErrPermission, []string{"info", "ACL SETUSER"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f, err := Inspect(t.Context(), tc.target)
			resptest.WantError(t, err, tc.kind, append(tc.substrings, tc.target.Addr)...)
			if err == nil && f.Role != RoleMaster {
				t.Errorf("got %+v", f)
			}
		})
	}
}

func TestInspectClusterMode(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t, "--cluster-enabled", "yes")
	f, err := Inspect(t.Context(), target(s))
	resptest.WantError(t, err, ErrClusterMode, s.Addr, "cluster-enabled no")
	if !f.ClusterEnabled || f.RunID == "" {
		t.Errorf("got %+v, want the facts with the error", f)
	}
}

func TestInspectBusyHungAndStoppedServer(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t, "--busy-reply-threshold", "10")
	c := s.Client(t)
	done := make(chan struct{})
	go func() { // stopped by SCRIPT KILL below
		defer close(done)
		_, _ = c.Do(context.WithoutCancel(t.Context()), "EVAL", "while true do end", "0")
	}()
	resptest.WaitFor(t, "the script to block", func() bool {
		_, err := s.Client(t).Do(t.Context(), "PING")
		return err != nil
	})
	_, err := Inspect(t.Context(), target(s))
	resptest.WantError(t, err, ErrBusy, "SCRIPT KILL")
	s.Do(t, "SCRIPT", "KILL")
	<-done

	s.Pause(t)
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	_, err = Inspect(ctx, target(s))
	resptest.WantError(t, err, ErrUnreachable, "timed out")
	s.Kill()
	_, err = Inspect(t.Context(), target(s))
	resptest.WantError(t, err, ErrUnreachable, "connection refused", "bind")
}

func TestInspectMaxClients(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t)
	keep := s.Client(t)
	resptest.WaitFor(t, "all other clients to disconnect", func() bool {
		resptest.Do(t, keep, "CONFIG", "SET", "maxclients", "1")
		_, err := Inspect(t.Context(), target(s))
		if err == nil {
			return false
		}
		resptest.WantError(t, err, ErrRefused, "maxclients")
		return true
	})
}

func TestInspectClassifiesUnusablePeers(t *testing.T) {
	t.Parallel()
	denied := "-DENIED Redis is running in protected mode because protected mode is enabled.\r\n"
	for _, tc := range []struct {
		name       string
		fake       *resptest.Scripted
		kind       error
		substrings []string
	}{
		{"loading", resptest.FakeInfo(t, "-LOADING Redis is loading the dataset in memory\r\n", "redis_version:7.0.0", "role:master", "loading:1"), ErrLoading, []string{"loading"}},
		{"loading by PING only", resptest.FakeInfo(t, "-LOADING Redis is loading the dataset in memory\r\n", "redis_version:7.0.0", "role:master"), ErrLoading, nil},
		{"old", resptest.FakeInfo(t, "+PONG\r\n", "redis_version:4.0.14", "role:master"), ErrVersion, []string{"4.0.14", "5.0.0"}},
		{"valkey", resptest.FakeInfo(t, "+PONG\r\n", "redis_version:7.2.4", "valkey_version:8.0.1", "role:master"), nil, nil},
		{"sentinel", resptest.FakeInfo(t, "+PONG\r\n", "redis_version:7.0.0", "redis_mode:sentinel"), ErrSentinel, []string{"Sentinel"}},
		{"codis", resptest.FakeInfo(t, "+PONG\r\n", "redis_version:7.0.0", "codis_version:1", "role:master"), ErrNotRedis, []string{"codis node"}},
		{"something that speaks RESP", resptest.FakeInfo(t, "+PONG\r\n", "version:1"), ErrNotRedis, []string{"redis_version"}},
		{"a proxy without INFO", resptest.StartFake(t, "", func(string) string { return "-ERR unknown command\r\n" }), ErrNotRedis, []string{"redis-server listens"}},
		{"PING renamed", resptest.FakeInfo(t, "-ERR unknown command\r\n", "redis_version:7.0.0", "role:master"), nil, nil},
		{"protected mode", resptest.StartFake(t, denied+resptest.HangUp, nil), ErrRefused, []string{"protected mode"}},
		{"web server", resptest.StartFake(t, "", func(string) string { return "HTTP/1.1 400 Bad Request\r\n\r\n" + resptest.HangUp }), ErrNotRedis, []string{"Redis protocol"}},
		{"hangs up", resptest.StartFake(t, "", func(string) string { return resptest.HangUp }), ErrUnreachable, []string{"closed the connection"}},
		{"infinite bulk", resptest.StartFake(t, "", func(string) string { return "$9223372036854775807\r\n" }), ErrNotRedis, nil},
	} {
		t.Run(tc.name, func(t *testing.T) {
			_, err := Inspect(t.Context(), Target{Addr: tc.fake.Addr})
			resptest.WantError(t, err, tc.kind, tc.substrings...)
		})
	}
}

func TestInspectNoSuchHost(t *testing.T) {
	t.Parallel()
	_, err := Inspect(t.Context(), Target{Addr: "no-such-host.invalid:6379"})
	resptest.WantError(t, err, ErrUnreachable, "server no-such-host.invalid:6379: ", "check the address")
	_, err = Inspect(t.Context(), Target{Addr: "nonsense"})
	resptest.WantError(t, err, ErrUnreachable)
}

func target(s *resptest.Server) Target { return Target{Addr: s.Addr} }

func withPassword(s *resptest.Server, user, password string) Target {
	return Target{Addr: s.Addr, Auth: topology.Credentials{User: user, Password: password}}
}

func mustInspect(tb testing.TB, t Target) Facts {
	tb.Helper()
	f, err := Inspect(tb.Context(), t)
	if err != nil {
		tb.Fatal(err)
	}
	return f
}

func TestUnsynchronizedListsEachReplicaOnce(t *testing.T) {
	info := resp.ParseInfo("connected_slaves:4\r\n" +
		"slave0:ip=a,port=1,state=wait_bgsave,offset=0,lag=0,type=rdb-channel\r\n" +
		"slave1:ip=a,port=1,state=bg_transfer,offset=0,lag=0,type=main-channel\r\n" +
		"slave2:ip=b,port=1,state=online,offset=9,lag=0,type=replica\r\n" +
		"slave3:ip=reader,port=0,state=wait_bgsave,offset=0,lag=0\r\n")
	if got := Unsynchronized(info); len(got) != 1 || got[0] != "a:1" {
		t.Errorf("got %v, want a:1", got)
	}
}
