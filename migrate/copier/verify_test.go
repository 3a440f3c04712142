package copier

import (
	"strings"
	"testing"

	"codis/migrate/audit"
	"codis/migrate/redis"
	"codis/migrate/writefence"
	"codis/router/resp/resptest"
)

func fill(t *testing.T, s *resptest.Server) {
	t.Helper()
	s.Do(t, "EVAL", "for i = 1, 2000 do redis.call('SET', 'key' .. i, string.rep('x', 5000)) end", "0")
}

func mustOpen(t *testing.T, cfg Config) *Copier {
	t.Helper()
	c, err := Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// run calls c.Run in the background. Closing switchOver requests the switchover.
func run(t *testing.T, c *Copier) (switchOver chan struct{}, done chan error) {
	switchOver, done = make(chan struct{}), make(chan error, 1)
	go func() { // exits with the test's context
		_, err := c.Run(t.Context(), switchOver)
		done <- err
	}()
	return switchOver, done
}

// start runs the initial copy. The returned function switches over.
func start(t *testing.T, c *Copier) (switchOver func() error) {
	t.Helper()
	now, done := run(t, c)
	resptest.WaitFor(t, "the initial copy", func() bool { return c.Progress().InStep || len(done) > 0 })
	return func() error {
		close(now)
		return <-done
	}
}

func TestTargetThatEvicts(t *testing.T) {
	t.Parallel()
	from, to := resptest.StartRedis(t), resptest.StartRedis(t, "--maxmemory", "4mb", "--maxmemory-policy", "allkeys-lru")
	cfg := Config{From: at(from.Addr), To: at(to.Addr)}
	fill(t, from)
	_, err := Open(t.Context(), cfg)
	resptest.WantError(t, err, audit.ErrEvicts, "nothing was copied")
	to.Do(t, "CONFIG", "SET", "maxmemory", "0")
	c := mustOpen(t, cfg)
	to.Do(t, "CONFIG", "SET", "maxmemory", "4mb")
	resptest.WantError(t, start(t, c)(), audit.ErrEvicts, to.Addr, "evicted")
	from.Do(t, "SET", "still", "writable")
}

func TestTargetLosesAKey(t *testing.T) {
	t.Parallel()
	for _, when := range []string{"before the verification", "after it"} {
		from, to := resptest.StartRedis(t, "--min-replicas-max-lag", "0", "--min-replicas-to-write", "2"), resptest.StartRedis(t)
		fill(t, from)
		switchOver := start(t, mustOpen(t, Config{From: at(from.Addr), To: at(to.Addr), Report: func(text string) {
			if strings.HasPrefix(text, "Blocking writes") && when == "after it" {
				to.Do(t, "DEL", "key7")
			}
		}}))
		if when != "after it" {
			to.Do(t, "RENAME", "key7", "same count")
		}
		resptest.WantError(t, switchOver(), ErrIncomplete, "1 of 2000", "key7")
		if got := from.Setting(t, "min-replicas-to-write") + from.Setting(t, "min-replicas-max-lag"); got != "20" {
			t.Errorf("%s: the source's settings are %q, want 2 and 0", when, got)
		}
	}
}

func TestTargetRestartsWithOlderData(t *testing.T) {
	t.Parallel()
	for _, write := range [][]string{{"SET", "a", "new"}, {"DEL", "a"}} {
		from, to := resptest.StartRedis(t), resptest.StartRedis(t)
		from.Do(t, "SET", "a", "old")
		c := mustOpen(t, Config{From: at(from.Addr), To: at(to.Addr)})
		switchOver := start(t, c)
		to.Do(t, "SAVE")
		from.Do(t, write...)
		resptest.WaitFor(t, "the write", func() bool { return to.Do(t, "GET", "a") != "old" && c.Progress().Behind == 0 })
		to.Restart(t)
		if err := switchOver(); write[0] == "DEL" {
			if err != nil || to.Do(t, "EXISTS", "a") != "0" {
				resptest.WantError(t, err, ErrAgain, "keys that the source does not")
			}
		} else if got := to.Do(t, "GET", "a"); err != nil || got != "new" {
			t.Errorf("got %q and %v, want the new value", got, err)
		}
	}
}

func TestTargetReplicaRejectsWrites(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 6, 2)
	from, to := resptest.StartRedis(t), resptest.StartRedis(t)
	replica := to.StartReplica(t, "--rename-command", "SET", "")
	from.Do(t, "SET", "a", "1")
	switchOver := start(t, mustOpen(t, Config{From: at(from.Addr), To: at(to.Addr)}))
	resptest.WaitFor(t, "the rejection", func() bool { return !strings.Contains(replica.Do(t, "INFO", "stats"), "unexpected_error_replies:0") })
	resptest.WantError(t, switchOver(), audit.ErrDiverged, replica.Addr)
	from.Do(t, "SET", "still", "writable")
}

func TestFenceWithMaxLagZero(t *testing.T) {
	t.Parallel()
	from, to := resptest.StartRedis(t, "--min-replicas-max-lag", "0"), resptest.StartRedis(t)
	c := mustOpen(t, Config{From: at(from.Addr), To: at(to.Addr)})
	if err := start(t, c)(); err != nil {
		t.Fatal(err)
	}
	if _, err := from.Client(t).Do(t.Context(), "SET", "late", "1"); err == nil {
		t.Error("the source accepts writes after the switchover")
	}
	from.Do(t, "CONFIG", "SET", redis.WritesNeed, "0")
	from.Do(t, "SET", "late", "1")
	resptest.WantError(t, c.fences[0].Verify(t.Context()), writefence.ErrWritable)
	resptest.WantError(t, c.reachFenced(t.Context()), writefence.ErrWritable, "late")
}

func TestExpiringKeysAreNoLoss(t *testing.T) {
	t.Parallel()
	from, to := resptest.StartRedis(t), resptest.StartRedis(t)
	c := mustOpen(t, Config{From: at(from.Addr), To: at(to.Addr)})
	from.Do(t, "EVAL", "for i = 1, 10000 do redis.call('SET', i, i, 'PX', 1 + i % 2000) end", "0")
	if err := start(t, c)(); err != nil {
		t.Fatal(err)
	}
}

func TestFunctions(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 7, 0)
	from, to := resptest.StartRedis(t), resptest.StartRedis(t)
	load := func(s *resptest.Server, name, result string) {
		s.Do(t, "FUNCTION", "LOAD", "REPLACE", "#!lua name="+name+"\nredis.register_function('"+name+"', function() return '"+result+"' end)")
	}
	load(from, "changed", "old")
	load(from, "deleted", "old")
	load(to, "changed", "conflict")
	load(to, "own", "own")
	cfg := Config{From: at(from.Addr), To: at(to.Addr)}
	_, err := Open(t.Context(), cfg)
	resptest.WantError(t, err, ErrNotEmpty, "changed")
	cfg.Replace = true
	switchOver := start(t, mustOpen(t, cfg))
	load(from, "changed", "new")
	from.Do(t, "FUNCTION", "DELETE", "deleted")
	if err := switchOver(); err != nil {
		t.Fatal(err)
	}
	if got, err := listLibraries(t.Context(), cfg.To.Entry); err != nil || len(got) != 2 || got["own"] == "" || to.Do(t, "FCALL", "changed", "0") != "new" {
		t.Errorf("the target has %v, %v", got, err)
	}
}

func TestDifferentClocksWarn(t *testing.T) {
	t.Parallel()
	right := redis.Target{Addr: resptest.StartRedis(t).Addr}
	late := redis.Target{Addr: resptest.StartFake(t, "", func(cmd string) string {
		if cmd == "TIME" {
			return "*2\r\n" + resptest.Bulk("1700000000") + resptest.Bulk("0")
		}
		return "+OK\r\n"
	}).Addr}
	var got string
	c := &Copier{cfg: Config{Report: func(text string) { got += text }}, warned: map[string]bool{}}
	if c.checkClocks(t.Context(), []redis.Target{right, right}); got != "" {
		t.Errorf("got %q for equal clocks", got)
	}
	if c.checkClocks(t.Context(), []redis.Target{late, right}); !strings.Contains(got, "ahead of that of "+late.Addr) {
		t.Errorf("got %q, want a warning", got)
	}
}
