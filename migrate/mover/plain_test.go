package mover

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"codis/migrate/redis"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// between returns a trial that migrates all slots between the given servers.
func between(tb testing.TB, from, to *resptest.Server) *trial {
	t := &trial{tb: tb, from: from, to: to}
	for i := range t.slots {
		t.slots[i] = true
	}
	return t
}

// wholeAndChunked runs a test with small keys, and again with limits that make the same keys big.
func wholeAndChunked(t *testing.T, test func(t *testing.T, limit func(*Config))) {
	t.Parallel()
	for name, elements := range map[string]int64{"whole": defaults.Big.Elements, "chunked": 1} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			limits := defaults
			limits.Big.Elements = elements
			test(t, func(c *Config) { c.Limits = func() Limits { return limits } })
		})
	}
}

func TestCoreTypesToAnOlderServer(t *testing.T) {
	resptest.Needs(t, 7, 0)
	wholeAndChunked(t, func(t *testing.T, limit func(*Config)) {
		const debug = "--enable-debug-command"
		tr := between(t, resptest.StartNewer(t, debug, "yes"), resptest.StartRedis(t, debug, "yes"))
		tr.from.Do(t, "EVAL", `redis.call('SET','empty','') redis.call('SET','long',string.rep('x',3e6))
			for i=1,1201 do redis.call('RPUSH','list',i%7) redis.call('SADD','set','\0\r\n'..i) redis.call('HSET','hash',i,'') end
			for i=1,12 do redis.call('XADD','stream',i..'-'..i,'f',i,'f','again') end`, "0")
		tr.do(tr.from, "ZADD zset -inf a 0.5 b inf c", "PFADD hll a b", "PEXPIREAT list 9000000000000",
			"XGROUP CREATE stream g 0", "XGROUP CREATE stream idle $", "XGROUP CREATECONSUMER stream g lazy",
			"XREADGROUP GROUP g ann COUNT 11 STREAMS stream >", "XCLAIM stream g bob 0 4-4", "XACK stream g 5-5", "XDEL stream 10-10 12-12", "XTRIM stream MINID 3",
			"XGROUP CREATE unused g $ MKSTREAM", "XADD drained MAXLEN 0 5-5 f v", "SELECT 3", "SADD other 1 2")
		state := func(s *resptest.Server) (text string) {
			for _, read := range []string{"DEBUG DIGEST-VALUE empty long list set hash zset hll stream unused drained", "XPENDING stream g", "XINFO GROUPS unused"} {
				text += fmt.Sprintf("%q\n", resptest.AppendReply(nil, tr.do(s, read)))
			}
			for _, key := range []string{"stream", "unused", "drained"} {
				info := redis.Fields(tr.do(s, "XINFO STREAM "+key))
				text += fmt.Sprintln(info["last-generated-id"].Text(), info["entries-added"].Int, info["max-deleted-entry-id"].Text(), info["groups"].Int)
			}
			g := redis.Fields(tr.do(s, "XINFO GROUPS stream").Array[0])
			return text + fmt.Sprintln(g["consumers"].Int, g["entries-read"].Int, g["last-delivered-id"].Text(),
				tr.do(s, "XPENDING stream g 4 4 1").Array[0].Array[3].Int, (tr.do(s, "EXPIRETIME list").Int+50)/100, tr.do(s, "SELECT 3", "SCARD other").Int)
		}
		want := state(tr.from)
		if err := tr.move(limit); err != nil {
			t.Fatal(err)
		}
		if got := state(tr.to); got != want {
			t.Errorf("got\n%swant\n%s", got, want)
		}
	})
}

func TestFieldTTLsWithoutDump(t *testing.T) {
	wholeAndChunked(t, func(t *testing.T, limit func(*Config)) {
		tr := between(t, resptest.StartNewer(t), resptest.StartNewer(t, "--rename-command", "RESTORE", ""))
		tr.do(tr.from, "HSET h a 1 b 2 c 3", "HPEXPIREAT h 9000000000000 FIELDS 1 b")
		replica := resptest.StartNewer(t, "--rename-command", "HPEXPIRETIME", "", "--replicaof", "127.0.0.1", strconv.Itoa(tr.to.Port))
		err := tr.move(limit, func(c *Config) { c.Replicas = []resp.ClientOptions{{Addr: replica.Addr, Timeout: resptest.Patience}} })
		if e, ok := errors.AsType[*KeyError](err); !ok || e.Key != "h" || !strings.Contains(err.Error(), "replica "+replica.Addr) || !strings.Contains(err.Error(), "HPERSIST") {
			t.Fatalf("with a replica that lacks field TTLs: %v", err)
		}
		if err := tr.move(limit); err != nil {
			t.Fatal(err)
		}
		if got := tr.do(tr.to, "HPEXPIRETIME h FIELDS 2 a b").Array; got[0].Int != noExpiry || got[1].Int != 9000000000000 {
			t.Errorf("got %v", got)
		}
	})
}

func TestServerErrorsBlameNoKey(t *testing.T) {
	wholeAndChunked(t, func(t *testing.T, limit func(*Config)) {
		tr := between(t, resptest.StartRedis(t, "--rename-command", "DUMP", ""), resptest.StartRedis(t))
		tr.do(tr.from, "RPUSH l a b c")
		for _, step := range [][2]string{{"ACL SETUSER default -rpush -lpush", "NOPERM"}, {"CONFIG SET maxmemory 1", "OOM"}} {
			tr.do(tr.to, step[0])
			if err := tr.move(limit); err == nil || errors.As(err, new(*KeyError)) || !strings.Contains(err.Error(), step[1]) {
				t.Errorf("%s: got %v", step[0], err)
			}
		}
	})
}
