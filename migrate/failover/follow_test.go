package failover

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"testing"
	"time"

	"codis/migrate/redis"
	"codis/router/resp/resptest"
)

// follow makes a server a replica and waits until it is in sync.
func follow(t *testing.T, r FollowRequest) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), resptest.Patience)
	defer cancel()
	if p, err := BeginFollow(ctx, r); err != nil || p.Done() {
		return err
	}
	_, err := AwaitCopy(ctx, r)
	return err
}

// followOnce calls BeginFollow and cancels it after the first poll.
func followOnce(t *testing.T, r FollowRequest) error {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	r.Progress = func(FollowProgress) { cancel() }
	_, err := BeginFollow(ctx, r)
	return err
}

func TestFollow(t *testing.T) {
	t.Parallel()
	m, r := resptest.StartRedis(t), resptest.StartRedis(t)
	m.Do(t, "SET", "k", "v")
	r.Do(t, "CONFIG", "SET", "masterauth", "left over from another master")

	var polls []FollowProgress
	if err := follow(t, FollowRequest{Replica: targetOf(r), Master: targetOf(m),
		Progress: func(p FollowProgress) { polls = append(polls, p) }}); err != nil {
		t.Fatal(err)
	}
	r.Want(t, "v", "GET", "k")
	if n := len(polls); n == 0 || !polls[n-1].LinkUp {
		t.Errorf("got progress %+v, want the last one to say that the link is up", polls)
	}
	f, g := mustInspect(t, targetOf(m)), mustInspect(t, targetOf(r))
	if v, err := CheckAttach(Attach{Candidate: g, Master: &f}); err != nil || v.Action != ActionNone {
		t.Errorf("got %+v, %v", v, err)
	}

	t.Run("is kept over a restart", func(t *testing.T) {
		// The server has no config file, so only the attempt can be checked.
		if stats := r.Do(t, "INFO", "commandstats"); !strings.Contains(stats, "cmdstat_config|rewrite:calls=1") && resptest.ServerVersion(t).AtLeast(7, 0) {
			t.Errorf("CONFIG REWRITE was not called:\n%s", stats)
		}
	})
	t.Run("again", func(t *testing.T) {
		if err := follow(t, FollowRequest{Replica: targetOf(r), Master: targetOf(m)}); err != nil {
			t.Error(err)
		}
	})
	t.Run("itself", func(t *testing.T) {
		err := follow(t, FollowRequest{Replica: targetOf(m), Master: targetOf(m)})
		resptest.WantError(t, err, redis.ErrSameServer)
	})
	t.Run("a replica", func(t *testing.T) {
		third := resptest.StartRedis(t)
		err := follow(t, FollowRequest{Replica: targetOf(third), Master: targetOf(r)})
		resptest.WantError(t, err, redis.ErrNotMaster, r.Addr)
		if f := mustInspect(t, targetOf(third)); f.Role != redis.RoleMaster {
			t.Errorf("got %v: it was touched", f.Role)
		}
		f, g := mustInspect(t, targetOf(m)), chain(t, third.Addr, r.Addr)
		_, err = CheckAttach(Attach{Candidate: g, Master: &f})
		resptest.WantError(t, err, redis.ErrChain, third.Addr, r.Addr)
	})
}

// chain makes addr a replica of another replica, and returns its facts once its link is up.
func chain(t *testing.T, addr, master string) redis.Facts {
	t.Helper()
	c := dialTarget(t, redis.Target{Addr: addr})
	defer c.Close()
	host, port, _ := strings.Cut(master, ":")
	resptest.Do(t, c, "REPLICAOF", host, port)
	var f redis.Facts
	resptest.WaitFor(t, "the chained link", func() bool {
		f = mustInspect(t, redis.Target{Addr: addr})
		return f.LinkUp
	})
	return f
}

func TestFollowWithPassword(t *testing.T) {
	resptest.Needs(t, 7, 0)
	t.Parallel()
	m := resptest.StartRedis(t, "--requirepass", "secret")
	m.Do(t, "ACL", "SETUSER", "codis", "on", ">pw", "~*", "&*", "+@all")
	r := resptest.StartRedis(t, "--requirepass", "other")
	if err := follow(t, FollowRequest{Replica: withPassword(r, "", "other"), Master: withPassword(m, "codis", "pw")}); err != nil {
		t.Fatal(err)
	}
	if f := mustInspect(t, withPassword(r, "", "other")); !f.LinkUp || f.MasterRunID != "" {
		t.Errorf("got %+v: want a link up, and a master that is unreachable with the replica's password", f)
	}

	t.Run("wrong password", func(t *testing.T) {
		blank := resptest.StartRedis(t)
		err := follow(t, FollowRequest{Replica: targetOf(blank), Master: withPassword(m, "", "wr0ng-one")})
		resptest.WantError(t, err, redis.ErrAuth, m.Addr)
		if strings.Contains(err.Error(), "wr0ng-one") {
			t.Errorf("the password is in the error: %v", err)
		}
		if f := mustInspect(t, targetOf(blank)); f.Role != redis.RoleMaster {
			t.Errorf("got %v: it was touched", f.Role)
		}
	})
	t.Run("CONFIG is renamed", func(t *testing.T) {
		blank := resptest.StartRedis(t, "--rename-command", "CONFIG", "")
		err := followOnce(t, FollowRequest{Replica: targetOf(blank), Master: withPassword(m, "", "secret")})
		resptest.WantError(t, err, redis.ErrNoLink, "masterauth could not be set", "unknown command")
		if strings.Contains(err.Error(), "secret") {
			t.Errorf("the password is in the error: %v", err)
		}
	})
	t.Run("masterauth can't be set", func(t *testing.T) {
		blank := resptest.StartRedis(t)
		blank.Do(t, "ACL", "SETUSER", "noconfig", "on", ">pw", "~*", "+@all", "-config")
		err := followOnce(t, FollowRequest{Replica: withPassword(blank, "noconfig", "pw"), Master: withPassword(m, "", "secret")})
		resptest.WantError(t, err, redis.ErrNoLink, "masterauth could not be set", "NOPERM")
		if strings.Contains(err.Error(), "secret") {
			t.Errorf("the password is in the error: %v", err)
		}
	})
}

func TestFollowErrorsNameTheCause(t *testing.T) {
	t.Parallel()
	t.Run("master hangs", func(t *testing.T) {
		t.Parallel()
		m, r := resptest.StartRedis(t), resptest.StartRedis(t)
		m.Pause(t)
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		_, err := BeginFollow(ctx, FollowRequest{Replica: targetOf(r), Master: targetOf(m)})
		resptest.WantError(t, err, redis.ErrUnreachable, m.Addr)
	})
	t.Run("copy takes long", func(t *testing.T) {
		t.Parallel()
		m, r := resptest.StartRedis(t, "--rdb-key-save-delay", "10000"), resptest.StartRedis(t)
		fill(t, m.Addr, 600) // takes 6 s to save
		request := FollowRequest{Replica: targetOf(r), Master: targetOf(m)}
		if _, err := BeginFollow(t.Context(), request); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		request.Progress = func(p FollowProgress) {
			if p.copying() {
				cancel()
			}
		}
		_, err := AwaitCopy(ctx, request)
		resptest.WantError(t, err, redis.ErrNoLink, "still synchronizing with "+m.Addr, "continues in the background")
	})
	t.Run("master is not reached from the replica", func(t *testing.T) {
		t.Parallel()
		// The fake reports the master role but rejects replicas.
		m := resptest.FakeInfo(t, "+PONG\r\n", "redis_version:7.0.0", "role:master", "run_id:x")
		r := resptest.StartRedis(t)
		err := followOnce(t, FollowRequest{Replica: targetOf(r), Master: redis.Target{Addr: m.Addr}})
		resptest.WantError(t, err, redis.ErrNoLink, "no link to "+m.Addr, "firewall")
	})
}

func fill(t *testing.T, addr string, n int) {
	t.Helper()
	c := dialTarget(t, redis.Target{Addr: addr})
	defer c.Close()
	script := "for i = 1, tonumber(ARGV[1]) do redis.call('SET', 'fill:' .. i, string.rep('x', 2000)) end"
	resptest.Do(t, c, "EVAL", script, "0", strconv.Itoa(n))
}

func TestNoLinkReasons(t *testing.T) {
	denied := errors.New("its masterauth could not be set (CONFIG SET forbidden)")
	progress := func(polls int, r redis.Replication) FollowProgress {
		return FollowProgress{Elapsed: 3210 * time.Millisecond, Looks: polls, Replication: r}
	}
	for _, tc := range []struct {
		name   string
		last   FollowProgress
		denied error
		want   string
	}{
		{"copies a file", progress(1, redis.Replication{Syncing: true, SyncRead: 10, SyncTotal: 30}), denied, "after 3.2s it is still synchronizing with m:1 (10 of 30 bytes)"},
		{"copies a stream", progress(1, redis.Replication{Syncing: true, SyncRead: 10}), nil, "still synchronizing with m:1;"},
		{"waits for the master's save", progress(followSteady, redis.Replication{Syncing: true}), nil, "still synchronizing"},
		{"is refused again and again", progress(followSteady-1, redis.Replication{Syncing: true}), nil, "no link to m:1"},
		{"has no password", progress(1, redis.Replication{Syncing: true}), denied, "masterauth could not be set (CONFIG SET forbidden)"},
		{"down", progress(0, redis.Replication{LinkDownFor: 7 * time.Second}), nil, "no link to m:1 (down for 7s)"},
	} {
		err := noLink(t.Context(), FollowRequest{Replica: redis.Target{Addr: "r:1"}, Master: redis.Target{Addr: "m:1"}}, tc.last, tc.denied)
		resptest.WantError(t, err, redis.ErrNoLink, "server r:1: ", tc.want)
	}
}

// TestBeginFollow checks that BeginFollow returns during the synchronization, and AwaitCopy after it.
func TestBeginFollow(t *testing.T) {
	resptest.Needs(t, 7, 0)
	t.Parallel()
	m, r := resptest.StartRedis(t, "--rdb-key-save-delay", "10000"), resptest.StartRedis(t)
	fill(t, m.Addr, 300) // takes 3 s to save
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	request := FollowRequest{Replica: targetOf(r), Master: targetOf(m)}
	p, err := BeginFollow(ctx, request)
	if err != nil || p.Done() || !p.Syncing {
		t.Fatalf("got %+v, %v, want a copy that is in progress", p, err)
	}
	soon, cancelSoon := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancelSoon()
	if p, err := AwaitCopy(soon, request); err == nil || p.Done() {
		t.Errorf("got %+v, %v, want an unfinished synchronization", p, err)
	}
	if p, err := AwaitCopy(ctx, request); err != nil || !p.Done() {
		t.Errorf("got %+v, %v, want the end of the copy", p, err)
	}
	if n := r.Do(t, "EXISTS", "fill:300"); n != "1" {
		t.Error("the data is not there")
	}
}
