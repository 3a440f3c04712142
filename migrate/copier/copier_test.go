package copier

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"codis/migrate/internal/catchup"
	"codis/migrate/redis"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/router/secure"
	"codis/router/secure/securetest"
)

func at(addr string) Access { return Access{Entry: redis.Target{Addr: addr}} }

// TestFind checks the discovery of masters, and the errors for unusable addresses.
func TestFind(t *testing.T) {
	t.Parallel()
	master := resptest.StartRedis(t)
	replica := master.StartReplica(t)
	sentinel := resptest.StartRedis(t, resptest.WithFile, "--sentinel")
	if _, err := Find(t.Context(), at(sentinel.Addr)); err == nil || !strings.Contains(err.Error(), "monitors 0 masters") {
		t.Errorf("a Sentinel without masters: %v", err)
	}
	sentinel.Do(t, "SENTINEL", "MONITOR", "shop", "127.0.0.1", strconv.Itoa(master.Port), "1")
	for _, addr := range []string{master.Addr, sentinel.Addr} {
		if p, err := Find(t.Context(), at(addr)); err != nil || len(p.Masters) != 1 || p.Masters[0] != master.Addr {
			t.Errorf("%s: %+v, %v", addr, p, err)
		}
	}
	if _, err := Find(t.Context(), at(replica.Addr)); err == nil || !strings.Contains(err.Error(), "specify its master "+master.Addr) {
		t.Errorf("a replica: %v", err)
	}
	if _, err := Open(t.Context(), Config{From: at(master.Addr), To: at(sentinel.Addr), Replace: true}); err == nil || !strings.Contains(err.Error(), master.Addr+" belongs to both") {
		t.Errorf("a copy onto itself: %v", err)
	}
	older := resptest.StartOlder(t)
	if _, err := Open(t.Context(), Config{From: at(older.Addr), To: at(master.Addr)}); err == nil || !strings.Contains(err.Error(), "version 3.2.11") {
		t.Errorf("an old server: %v", err)
	}
}

// TestRunSurvivesTargetOutages copies several databases to a target that rejects writes and restarts. It also checks that FLUSHALL
// on the source fails the copy.
func TestRunSurvivesTargetOutages(t *testing.T) {
	t.Parallel()
	from, to := resptest.StartRedis(t), resptest.StartRedis(t, "--appendonly", "yes", "--appendfsync", "always")
	client := from.Client(t)
	do := func(args ...string) {
		t.Helper()
		resptest.Do(t, client, args...)
	}
	do("SET", "a", "1", "PX", "3600000")
	do("SELECT", "3")
	do("SET", "b", "2")
	c := mustOpen(t, Config{From: at(from.Addr), To: at(to.Addr)})
	switchOver, done := run(t, c)
	resptest.WaitFor(t, "the first pass", func() bool { return c.Progress().InStep && c.Progress().Behind == 0 })
	to.Do(t, "CONFIG", "SET", "min-replicas-to-write", "1")
	do("SET", "b", "3")
	resptest.WaitFor(t, "the rejection to be reported", func() bool { return strings.Contains(c.Progress().Waits, "NOREPLICAS") })
	to.Restart(t) // resets min-replicas-to-write
	do("DEL", "c")
	resptest.WaitFor(t, "the copy to resume", func() bool { return c.Progress().Waits == "" && c.Progress().Behind == 0 })
	close(switchOver)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	if _, err := client.Do(t.Context(), "EVAL", "return redis.call('SET', 'late', 1)", "0"); (err == nil) != c.From().ScriptsWrite {
		t.Errorf("a script writes after the switch-over: %v", err)
	}
	target := to.Client(t)
	if r, err := target.Do(t.Context(), "PTTL", "a"); err != nil || r.Int < 3000000 || r.Int > 3600000 {
		t.Errorf("a lives for %d ms, %v", r.Int, err)
	}
	resptest.Do(t, target, "SELECT", "3")
	if r, err := target.Do(t.Context(), "GET", "b"); err != nil || r.Text() != "3" {
		t.Errorf("b is %q, %v", r.Text(), err)
	}

	from.Do(t, "CONFIG", "SET", redis.WritesNeed, "0")
	again := mustOpen(t, Config{From: at(from.Addr), To: at(to.Addr), Replace: true})
	from.Do(t, "FLUSHALL")
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	if _, err := again.Run(ctx, nil); !errors.Is(err, ErrAgain) {
		t.Errorf("after FLUSHALL: %v", err)
	}
}

// TestFullTargetBoundsTheDirtySet checks that the scan waits for a full target, and that the copy fails only if client writes
// overflow the dirty set.
func TestFullTargetBoundsTheDirtySet(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	const keys = 20_000
	for _, overflow := range []bool{false, true} {
		from, to := resptest.StartRedis(t), resptest.StartRedis(t)
		from.Do(t, "EVAL", "for i=1,ARGV[1] do redis.call('SET',string.rep('k',700)..i,i) end", "0", strconv.Itoa(keys))
		c := mustOpen(t, Config{From: at(from.Addr), To: at(to.Addr)})
		to.Do(t, "CONFIG", "SET", "maxmemory", "1")
		switchOver, done := run(t, c)
		resptest.WaitFor(t, "a round", func() bool { return c.inFlight.Load() > 0 && strings.Contains(c.Progress().Waits, "OOM") })
		if p := c.Progress(); p.InStep || p.Copied == keys {
			t.Errorf("the scan has not waited: %+v", p)
		}
		if overflow {
			from.Do(t, "EVAL", "for i=1,65 do redis.call('SET',string.rep('k',2^20)..i,i) end", "0")
			resptest.WantError(t, <-done, ErrAgain, "exceed 64 MB")
			continue
		}
		to.Do(t, "CONFIG", "SET", "maxmemory", "0")
		close(switchOver)
		if err := <-done; err != nil || to.Do(t, "DBSIZE") != strconv.Itoa(keys) {
			t.Errorf("the target has %s keys: %v", to.Do(t, "DBSIZE"), err)
		}
	}
}

func TestNearlyFullSourceEvictsNothing(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	from, to := resptest.StartRedis(t, "--rdbcompression", "no"), resptest.StartRedis(t)
	from.Do(t, "EVAL", `local v=string.rep('v',500) for i=1,10000 do
		redis.call('HSET','hash',i,v) redis.call('RPUSH','list',v) redis.call('SET',i,v,'EX',9999) end`, "0")
	limit := resp.ParseInfo(from.Do(t, "INFO", "memory")).Int("used_memory") + 3<<20
	from.Do(t, "CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", strconv.FormatInt(limit, 10))
	c := mustOpen(t, Config{From: at(from.Addr), To: at(to.Addr)})
	now := make(chan struct{})
	close(now)
	if _, err := c.Run(t.Context(), now); err != nil || to.Do(t, "DBSIZE") != "10002" {
		t.Errorf("the target has %s of 10002 keys: %v", to.Do(t, "DBSIZE"), err)
	}
}

// TestRunAwaitsTarget checks that an idle copy waits for a target that is down, hangs, or cannot write to its disk.
func TestRunAwaitsTarget(t *testing.T) {
	t.Parallel()
	from, to := resptest.StartRedis(t), resptest.StartRedis(t)
	c := mustOpen(t, Config{From: at(from.Addr), To: at(to.Addr)})
	to.Kill()
	switchOver, done := run(t, c)
	resptest.WaitFor(t, "the outage to be detected", func() bool { return c.Progress().Waits != "" })
	to.Restart(t)

	resptest.WaitFor(t, "the target to be reachable", func() bool { return c.Progress().Waits == "" && c.Progress().InStep })

	to.Pause(t)
	from.Do(t, "SET", "a", "0")
	resptest.WaitFor(t, "the key to be read", func() bool { return strings.Contains(from.Do(t, "INFO", "commandstats"), "cmdstat_getrange:") })
	if c.Progress().Behind == 0 {
		t.Error("a key in flight counts as copied")
	}
	to.Continue(t)

	blocker := filepath.Join(to.Dir, "dump.rdb")
	if err := os.Mkdir(blocker, 0o700); err != nil {
		t.Fatal(err)
	}
	to.Do(t, "CONFIG", "SET", "save", "3600 1000")
	to.Do(t, "BGSAVE")
	resptest.WaitFor(t, "saving to fail", func() bool { return strings.Contains(to.Do(t, "INFO", "persistence"), "rdb_last_bgsave_status:err") })
	from.Do(t, "SET", "a", "1")
	resptest.WaitFor(t, "the rejection to be reported", func() bool { return strings.Contains(c.Progress().Waits, "MISCONF") })
	to.Do(t, "CONFIG", "SET", "stop-writes-on-bgsave-error", "no")
	close(switchOver)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	to.Want(t, "1", "GET", "a")
}

// TestFailedSwitchoverLiftsTheFence also checks that retries against a target that rejects writes are rate-limited.
func TestFailedSwitchoverLiftsTheFence(t *testing.T) {
	t.Parallel()
	from, to := resptest.StartRedis(t), resptest.StartRedis(t)
	c := mustOpen(t, Config{From: at(from.Addr), To: at(to.Addr)})
	to.Do(t, "CONFIG", "SET", "min-replicas-to-write", "1")
	from.Do(t, "SET", "a", "1")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	began, done := time.Now(), make(chan error, 1)
	go func() {
		_, err := c.finish(ctx)
		done <- err
	}()
	reads := func() (n int) {
		_, calls, _ := strings.Cut(from.Do(t, "INFO", "commandstats"), "cmdstat_getrange:calls=")
		calls, _, _ = strings.Cut(calls, ",")
		n, _ = strconv.Atoi(calls) // 0 before the first call
		return n
	}
	resptest.WaitFor(t, "some tries", func() bool { return reads() >= 3 && strings.Contains(c.Progress().Waits, "NOREPLICAS") })
	if n, most := reads(), int(time.Since(began)/catchup.RetryDelay)+2; n > most {
		t.Errorf("the key was read %d times within %v", n, time.Since(began))
	}
	cancel()
	if err := <-done; err == nil {
		t.Error("the last keys were written")
	}
	from.Do(t, "SET", "a", "2")
}

func TestCopiesFromATLSSource(t *testing.T) {
	t.Parallel()
	files, port := securetest.NewAuthority(t).Issue(t, nil), strconv.Itoa(resptest.FreePort(t))
	from := resptest.StartRedis(t, "--tls-port", port, "--tls-cert-file", files.Cert, "--tls-key-file", files.Key, "--tls-ca-cert-file", files.CA)
	to := resptest.StartRedis(t)
	from.Do(t, "SET", "a", "1")
	source := at("127.0.0.1:" + port)
	source.Entry.TLS = secure.Client{On: true, Files: files}
	c := mustOpen(t, Config{From: source, To: at(to.Addr)})
	now := make(chan struct{})
	close(now)
	if _, err := c.Run(t.Context(), now); err != nil {
		t.Fatal(err)
	}
	to.Want(t, "1", "GET", "a")
}
