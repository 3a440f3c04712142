package copier

import (
	"errors"
	"strconv"
	"strings"
	"testing"
	"time"

	"codis/migrate/mover"
	"codis/router/resp/resptest"
)

func TestBigKeysUnderWrites(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	const debug = "--enable-debug-command"
	for name, source := range map[string]func(testing.TB, ...string) *resptest.Server{"same version": resptest.StartRedis, "downgrade": resptest.StartNewer} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			from, to := source(t, debug, "yes"), resptest.StartRedis(t, debug, "yes")
			from.Do(t, "EVAL", `for i = 1, 2000 do redis.call('HSET', 'hash', i, i) redis.call('RPUSH', 'list', i) redis.call('XADD', 'stream', i, 'f', i)
				redis.call('SADD', 'deleted', i) redis.call('ZADD', 'shrunk', i, i) end redis.call('EXPIRE', 'hash', 3600)`, "0")
			c := mustOpen(t, Config{From: at(from.Addr), To: at(to.Addr)})
			c.big.limits.Elements = 500
			switchOver := start(t, c)
			if ttl, _ := strconv.Atoi(to.Do(t, "TTL", "hash")); ttl <= 0 || name == "downgrade" && !strings.Contains(from.Do(t, "INFO", "commandstats"), "cmdstat_hscan:") {
				t.Errorf("the hash was not copied in chunks with its TTL (%d)", ttl)
			}
			for _, writes := range [][]string{
				{"SADD deleted x", "ZADD shrunk 1 x", "HSET hash a b", "XGROUP CREATE stream g 0", "LPOP list"},
				{"DEL deleted", "ZREMRANGEBYRANK shrunk 3 -3", "PERSIST hash", "XADD stream * f v", "LREM list 1 77"},
			} {
				for _, write := range writes {
					from.Do(t, strings.Fields(write)...)
				}
				resptest.WaitFor(t, "equal data", func() bool {
					time.Sleep(200 * time.Millisecond) // constant digests would keep the servers too busy for the copy
					return from.Do(t, "DEBUG", "DIGEST") == to.Do(t, "DEBUG", "DIGEST")
				})
			}
			client, stopped := from.Client(t), make(chan struct{})
			go func() { // exits when the source is fenced
				defer close(stopped)
				for i := 0; ; i++ {
					write := []string{"HINCRBY hash 7 1", "RPOPLPUSH list list", "XADD stream MAXLEN 2000 * f v"}[i%3]
					if _, err := client.Do(t.Context(), strings.Fields(write)...); err != nil {
						return
					}
				}
			}()
			if err := switchOver(); err != nil {
				t.Fatal(err)
			}
			<-stopped
			if from.Do(t, "DEBUG", "DIGEST") != to.Do(t, "DEBUG", "DIGEST") {
				t.Error("the target differs")
			}
		})
	}
}

func TestOlderTargetNamesTheKey(t *testing.T) {
	t.Parallel()
	from, to := resptest.StartNewer(t), resptest.StartRedis(t)
	if resptest.ServerVersion(t).AtLeast(7, 2) {
		t.Skip("needs a default server without hash field TTLs")
	}
	from.Do(t, "HSETEX", "session", "EX", "3600", "FIELDS", "1", "f", "v")
	err := start(t, mustOpen(t, Config{From: at(from.Addr), To: at(to.Addr)}))()
	if e, ok := errors.AsType[*mover.KeyError](err); !ok || e.Key != "session" {
		t.Errorf("got %v", err)
	}
	from.Do(t, "SET", "still", "writable")
}
