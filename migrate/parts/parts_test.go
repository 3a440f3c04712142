package parts

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/migrate/stream"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// kindsOfKeys lists large keys and the commands that clients run during their copy. # is an increasing number, and ~9 is a random
// number below 9.
var kindsOfKeys = []struct{ name, fill, writes string }{
	{"hash", `for i=1,20000 do redis.call('HSET',KEYS[1],'f'..i,i) end`,
		"HSET k f~30000 #|HSET k new# x|HINCRBY k f~20000 2|HDEL k f~20000 f~20000|HSETNX k y~40000 y"},
	{"hash with large fields", `for i=1,300 do redis.call('HSET',KEYS[1],'f'..i,string.rep('x',i%100==0 and 200000 or 100)) end`,
		"HSET k f~300 #"},
	{"set", `for i=1,20000 do redis.call('SADD',KEYS[1],i) end`, "SADD k new# ~30000|SREM k ~20000|SPOP k|SPOP k 3|SMOVE k other ~20000|SUNIONSTORE third k other"},
	{"sorted set", `for i=1,20000 do redis.call('ZADD',KEYS[1],i/7,'m'..i) end`,
		"ZADD k ~9999 m~30000|ZADD k XX CH ~9999 m~30000|ZINCRBY k 0.5 m~20000|ZREM k m~20000|ZPOPMIN k|ZPOPMAX k 5|ZADD k -1 early#|ZREMRANGEBYRANK k 0 1|ZREMRANGEBYSCORE k 100~9 100~9"},
	{"queue", `for i=1,20000 do redis.call('RPUSH',KEYS[1],i) end`, "RPUSH k # x|LPOP k|LPOP k|RPUSH k y#"},
	{"list", `for i=1,20000 do redis.call('RPUSH',KEYS[1],i) end`,
		"RPUSH k #|LPUSH k a# b#|LPOP k 2|RPOP k|LMOVE k k LEFT RIGHT|RPOPLPUSH k k|LMOVE k other RIGHT LEFT|LMOVE other k LEFT LEFT|LTRIM k 1 -2"},
	{"string", `redis.call('SET',KEYS[1],string.rep('x',3000000))`, "SETRANGE k ~2999000 <#>|SETBIT k ~23000000 1|APPEND k tail#|BITFIELD k INCRBY i64 ~23000000 #"},
	{"stream", `redis.call('XGROUP','CREATE',KEYS[1],'g','0','MKSTREAM') for i=1,20000 do redis.call('XADD',KEYS[1],i..'-1','f',i) end
		redis.call('XREADGROUP','GROUP','g','me','COUNT',300,'STREAMS',KEYS[1],'>') redis.call('XDEL',KEYS[1],'5-1','100-1')`,
		"XADD k * f #|XDEL k ~20000-1|XREADGROUP GROUP g c~3 COUNT 5 STREAMS k >|XACK k g ~300-1|XADD k MAXLEN 19990 * f #|XGROUP CREATE k g~9 $"},
	{"short stream", `redis.call('XGROUP','CREATE',KEYS[1],'g','0','MKSTREAM') for i=1,10 do redis.call('XADD',KEYS[1],i..'-1','f',i) end`,
		"XADD k * f #|XADD k * f #|XREADGROUP GROUP g c~3 COUNT 2 STREAMS k >|XREADGROUP GROUP g c~3 COUNT 2 STREAMS k >|XTRIM k MAXLEN 3|XTRIM k MAXLEN 0"},
}

func TestConcurrentWritesReachTheCopy(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	for _, kind := range kindsOfKeys {
		t.Run(kind.name, func(t *testing.T) {
			t.Parallel()
			p := newPair(t, kind.fill)
			stop, written := p.write(strings.Split(kind.writes, "|"))
			c := p.copy()
			for i := 0; i < 5 || written.Load() < 100; i++ {
				p.round(c)
			}
			stop()
			p.finish(c)
			if got, want := p.digest(p.To), p.digest(p.From); got != want {
				t.Errorf("got  %s\nwant %s", got, want)
			}
		})
	}
}

func TestUnknownEffectRestartsTheCopy(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	for _, test := range []struct{ kind, command string }{
		{"hash", "DEL k"}, {"set", "SINTERSTORE k other other"}, {"queue", "LSET k 7 x"}, {"queue", "LTRIM k 1 0"}, {"queue", "LREM k 1 7"},
		{"string", "SET k small"}, {"stream", "RENAME k other"}, {"sorted set", "ZREMRANGEBYRANK k 5000 6000"},
	} {
		t.Run(test.kind+" "+test.command, func(t *testing.T) {
			t.Parallel()
			var fill string
			for _, kind := range kindsOfKeys {
				if kind.name == test.kind {
					fill = kind.fill
				}
			}
			p := newPair(t, fill)
			c := p.copy()
			p.round(c)
			p.do(p.From, strings.Fields(test.command)...)
			p.sync()
			_, err := c.Round(t.Context(), p.Servers)
			if err == nil {
				err = c.Finish(t.Context(), p.Servers)
			}
			if !errors.Is(err, ErrAgain) {
				t.Errorf("got %v", err)
			}
		})
	}
}

// TestKeepsExpiries checks the TTLs of a key and of its hash fields.
func TestKeepsExpiries(t *testing.T) {
	resptest.EveryServer(t)
	t.Parallel()
	p := newPair(t, `for i=1,1000 do redis.call('HSET',KEYS[1],i,i) end redis.call('PEXPIREAT',KEYS[1],'99999999999999')`)
	fields := resptest.ServerVersion(t).Product == "Redis" && resptest.ServerVersion(t).AtLeast(7, 4)
	if fields {
		p.do(p.From, "HPEXPIREAT", "k", "9999999999999", "FIELDS", "1", "7")
	}
	c := p.copy()
	p.round(c)
	p.finish(c)
	if r := p.do(p.To, "PTTL", "k"); r.Int < 1e12 {
		t.Errorf("the key expires in %d ms", r.Int)
	}
	if fields {
		if r := p.do(p.To, "HPTTL", "k", "FIELDS", "2", "7", "8"); r.Array[0].Int < 1e12 || r.Array[1].Int != -1 {
			t.Errorf("the fields expire in %v", r)
		}
	}
}

// TestFindsEviction checks that a copy that has lost an element on the target must be restarted.
func TestFindsEviction(t *testing.T) {
	t.Parallel()
	p := newPair(t, kindsOfKeys[0].fill)
	c := p.copy()
	p.round(c)
	p.do(p.To, "HDEL", "k", "f2")
	p.do(p.From, "HSET", "k", "f1", "new")
	p.sync()
	p.round(c)
	if err := c.Finish(t.Context(), p.Servers); !errors.Is(err, ErrAgain) {
		t.Errorf("got %v", err)
	}
}

// pair is a source with a large key "k", and a target.
type pair struct {
	testing.TB
	Servers
	from     *resptest.Server
	follower *stream.Follower

	mu      sync.Mutex
	written func(stream.Write)
}

func newPair(tb testing.TB, fill string) *pair {
	tb.Helper()
	args := []string{"--enable-debug-command", "yes"}
	p := &pair{TB: tb, from: resptest.StartRedis(tb, args...)}
	dial := func(s *resptest.Server) *pipeline.Conn {
		c, err := pipeline.Dial(tb.Context(), resp.ClientOptions{Addr: s.Addr, Timeout: resptest.Patience})
		if err != nil {
			tb.Fatal(err)
		}
		tb.Cleanup(c.Close)
		return c
	}
	p.From, p.To = dial(p.from), dial(resptest.StartRedis(tb, args...))
	p.do(p.From, "EVAL", fill, "1", "k")
	p.Mark = "mark"
	p.do(p.To, "SET", p.Mark, "1")
	var err error
	if p.follower, err = stream.Open(tb.Context(), resp.ClientOptions{Addr: p.from.Addr, Timeout: resptest.Patience}, func(w stream.Write) {
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.written != nil && string(w.Key) == "k" {
			p.written(w)
		}
	}); err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(p.follower.Close)
	p.Reach = p.follower.Reach
	p.Pace = func(ctx context.Context, _ int64) error { return ctx.Err() }
	return p
}

// copy returns a Copy of the key that receives the source's writes.
func (p *pair) copy() *Copy {
	p.Helper()
	c := New([]byte("k"), p.do(p.From, "TYPE", "k").Text())
	p.mu.Lock()
	defer p.mu.Unlock()
	p.written = func(w stream.Write) { c.Written(w) }
	return c
}

// round runs a round and returns the number of elements copied.
func (p *pair) round(c *Copy) int {
	p.Helper()
	n, err := c.Round(p.Context(), p.Servers)
	if err != nil {
		p.Fatal(err)
	}
	return n
}

// finish copies the remaining changes and verifies the copy.
func (p *pair) finish(c *Copy) {
	p.Helper()
	p.sync()
	for p.round(c) > 0 {
	}
	for range 2 { // the mover repeats Finish if other keys were written meanwhile
		if err := c.Finish(p.Context(), p.Servers); err != nil {
			p.Fatal(err)
		}
	}
}

// sync waits until the copy has received all writes.
func (p *pair) sync() {
	p.Helper()
	info, err := p.From.Info(p.Context(), "replication")
	if err != nil {
		p.Fatal(err)
	}
	offset, _ := strconv.ParseInt(info["master_repl_offset"], 10, 64)
	if err := p.follower.Reach(p.Context(), offset); err != nil {
		p.Fatal(err)
	}
}

func (p *pair) do(c *pipeline.Conn, args ...string) resp.Reply {
	p.Helper()
	r, err := c.One(p.Context(), args...)
	if err != nil {
		p.Fatalf("%.80q: %v", args, err)
	}
	return r
}

// write modifies the key until stop is called, and counts the writes.
func (p *pair) write(commands []string) (stop func(), written *atomic.Int64) {
	ctx, cancel := context.WithCancel(p.Context())
	c := p.from.Client(p)
	written = new(atomic.Int64)
	r := rand.New(rand.NewPCG(1, 1))
	var writer sync.WaitGroup
	writer.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			written.Add(1)
			args := strings.Fields(commands[r.IntN(len(commands))])
			for i, arg := range args {
				arg = strings.ReplaceAll(arg, "#", strconv.Itoa(n))
				if before, limit, ok := strings.Cut(arg, "~"); ok {
					number, rest, _ := strings.Cut(limit, "-")
					below, _ := strconv.Atoi(number)
					if arg = before + strconv.Itoa(r.IntN(below)); rest != "" {
						arg += "-" + rest
					}
				}
				args[i] = arg
			}
			if _, err := c.Do(ctx, args...); err != nil && ctx.Err() == nil && !strings.Contains(err.Error(), "BUSYGROUP") {
				p.Errorf("%q: %v", args, err)
			}
		}
	})
	return func() { cancel(); writer.Wait() }, written
}

// digest returns a comparable description of the key.
func (p *pair) digest(c *pipeline.Conn) string {
	p.Helper()
	text := fmt.Sprint(p.do(c, "DEBUG", "DIGEST-VALUE", "k").Array[0].Text(), " ", p.do(c, "PTTL", "k").Int)
	if p.do(c, "TYPE", "k").Text() != "stream" {
		return text
	}
	info := redis.Fields(p.do(c, "XINFO", "STREAM", "k"))
	for _, name := range []string{"length", "last-generated-id", "max-deleted-entry-id", "entries-added", "groups"} {
		text += fmt.Sprintf(" %s=%s%d", name, info[name].Text(), info[name].Int)
	}
	for _, g := range p.do(c, "XINFO", "GROUPS", "k").Array {
		of := redis.Fields(g)
		text += fmt.Sprintf("\n%s consumers=%d pending=%d last=%s read=%d:", of["name"].Text(), of["consumers"].Int, of["pending"].Int,
			of["last-delivered-id"].Text(), of["entries-read"].Int)
		for _, e := range p.do(c, "XPENDING", "k", of["name"].Text(), "-", "+", "100000").Array {
			text += fmt.Sprintf(" %s %s %d,", e.Array[0].Text(), e.Array[1].Text(), e.Array[3].Int)
		}
	}
	return text
}
