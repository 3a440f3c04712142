package mover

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
	"time"

	"codis/migrate/fence"
	"codis/migrate/internal/catchup"
	"codis/migrate/pipeline"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// trial is a test fixture that migrates the lower half of the slots between two servers, with clients that can be paused. Every
// command is also sent to a shadow server, which serves as the reference.
type trial struct {
	tb               testing.TB
	from, to, shadow *resptest.Server
	slots            [topology.SlotCount]bool

	hold  sync.RWMutex // read-locked by each client request
	moved bool         // guarded by hold
}

func newTrial(tb testing.TB, args ...string) *trial {
	tb.Helper()
	args = append([]string{"--enable-debug-command", "yes"}, args...)
	t := &trial{tb: tb, from: resptest.StartRedis(tb, args...), to: resptest.StartRedis(tb, args...), shadow: resptest.StartRedis(tb, args...)}
	for i := range topology.SlotCount / 2 {
		t.slots[i] = true
	}
	return t
}

func (t *trial) do(s *resptest.Server, commands ...string) resp.Reply {
	t.tb.Helper()
	return must(t.tb, s.Client(t.tb), commands...)
}

func must(tb testing.TB, c *resp.Client, commands ...string) (r resp.Reply) {
	tb.Helper()
	for _, command := range commands {
		r = resptest.Do(tb, c, strings.Fields(command)...)
	}
	return r
}

func dial(tb testing.TB, s *resptest.Server) *pipeline.Conn {
	tb.Helper()
	c, err := pipeline.Dial(tb.Context(), resp.ClientOptions{Addr: s.Addr, Timeout: resptest.Patience})
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(c.Close)
	return c
}

func mustOpen(tb testing.TB, cfg Config) *Mover {
	tb.Helper()
	m, err := Open(tb.Context(), cfg)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(m.Close)
	return m
}

var defaults = Limits{Keys: 300, Bytes: 1 << 20, Big: fence.Limits{Bytes: 64 << 20, Elements: 100_000}}

func (t *trial) config() Config {
	options := func(s *resptest.Server) resp.ClientOptions {
		return resp.ClientOptions{Addr: s.Addr, Timeout: resptest.Patience}
	}
	return Config{
		From: options(t.from), To: options(t.to), Match: InSlots(nil, &t.slots), Mark: string(fence.AppendFenceKey(nil, 7)),
		Confirm: func(context.Context) error { return nil },
		Limits:  func() Limits { return defaults },
		Wait:    func(ctx context.Context, _ int, _ int64) error { return ctx.Err() },
		Copied:  func(int, int64) {},
		Explain: func(string) {},
	}
}

// move runs a complete migration.
func (t *trial) move(change ...func(*Config)) error {
	t.tb.Helper()
	cfg := t.config()
	for _, f := range change {
		f(&cfg)
	}
	ctx := t.tb.Context()
	m, err := Open(ctx, cfg)
	if err != nil {
		return err
	}
	defer m.Close()
	m.loop.Budget = catchup.MaxBudget // on a busy machine, the rounds may not shrink
	if err := m.Run(ctx); err != nil {
		return err
	}
	for {
		t.hold.Lock()
		err := m.Finish(ctx, time.Now().Add(resptest.Patience))
		t.moved = err == nil
		t.hold.Unlock()
		if !errors.Is(err, ErrLater) {
			if err != nil {
				return err
			}
			return m.Unlink(ctx)
		}
		if err := m.CatchUp(ctx); err != nil {
			return err
		}
	}
}

// mirroredClient sends each command to the server that owns the slots and to the shadow, and compares the replies.
type mirroredClient struct {
	*trial
	clients [3]*resp.Client
}

func (t *trial) client() mirroredClient {
	return mirroredClient{t, [3]*resp.Client{t.from.Client(t.tb), t.to.Client(t.tb), t.shadow.Client(t.tb)}}
}

func (b mirroredClient) do(args ...string) {
	b.hold.RLock()
	defer b.hold.RUnlock()
	at := b.clients[0]
	if b.moved {
		at = b.clients[1]
	}
	got, err := at.Do(b.tb.Context(), args...)
	want, err2 := b.clients[2].Do(b.tb.Context(), args...)
	if fmt.Sprint(got) != fmt.Sprint(want) {
		b.tb.Errorf("%q: %v, %v, should be %v, %v", args, got, err, want, err2)
	}
}

// compare checks that the target has the same keys as the shadow, and that the source has none of them.
func (t *trial) compare() {
	t.tb.Helper()
	if keys := t.contents(t.from); len(keys) > 0 {
		t.tb.Errorf("%d keys are left at the source: %.200q", len(keys), keys)
	}
	got, want := t.contents(t.to), t.contents(t.shadow)
	for key, value := range want {
		if got[key] != value {
			t.tb.Errorf("%s is %s, should be %s", key, got[key], value)
		}
	}
	for key := range got {
		if _, ok := want[key]; !ok {
			t.tb.Errorf("%s should not be there", key)
		}
	}
}

// contents returns the digest, expiry and consumer groups of every key in the migrating slots.
func (t *trial) contents(s *resptest.Server) map[string]string {
	t.tb.Helper()
	c := dial(t.tb, s)
	all := map[string]string{}
	reader := dial(t.tb, s)
	if err := Scan(InSlots(nil, &t.slots))(t.tb.Context(), c, func(d pipeline.Database, names [][]byte) error {
		db := d.Number
		if err := reader.Select(t.tb.Context(), db); err != nil {
			return err
		}
		for _, name := range names {
			reader.AddKey("DEBUG", []byte("DIGEST-VALUE"), string(pipeline.Text(name)))
			reader.AddKey("PEXPIRETIME", pipeline.Text(name))
			reader.AddKey("TYPE", pipeline.Text(name))
		}
		replies, err := reader.Do(t.tb.Context())
		if err != nil {
			return err
		}
		for i, bulk := range names {
			name := fmt.Sprintf("%d:%s", db, pipeline.Text(bulk))
			all[name] = fmt.Sprintf("%q", replies[3*i:3*i+3])
			if string(replies[3*i+2]) == "+stream\r\n" {
				all[name] += t.groups(reader, string(pipeline.Text(bulk)))
			}
		}
		return nil
	}); err != nil {
		t.tb.Fatal(err)
	}
	return all
}

// groups formats a stream's XINFO output for comparison.
func (t *trial) groups(c *pipeline.Conn, key string) string {
	t.tb.Helper()
	r, err := c.One(t.tb.Context(), "XINFO", "STREAM", key, "FULL", "COUNT", "0")
	if err != nil {
		t.tb.Fatal(err)
	}
	var text strings.Builder
	var show func(r resp.Reply, name string)
	show = func(r resp.Reply, name string) {
		if len(r.Array) == 0 || r.Kind != resp.KindArray {
			fmt.Fprintf(&text, "%s=%s%d ", name, r.Text(), r.Int)
			return
		}
		for i, e := range r.Array {
			if i%2 == 1 {
				switch name = r.Array[i-1].Text(); name {
				case "radix-tree-keys", "radix-tree-nodes", "seen-time", "active-time", "seen", "pending", "pel":
					continue // depends on the encoding or the current time
				}
			}
			show(e, name)
		}
	}
	show(r, "")
	return text.String()
}

// commands are the templates of the mixed load. @ is a key with the client's hash tag, ~9 is a number below 9, # is the command's
// sequence number, and ^ is a timestamp one hour ahead.
var commands = strings.Split(`SET @s #|SET @s #|APPEND @s a|DEL @s @h @l|INCR @n|INCR @n|INCRBYFLOAT @f 0.5|SETRANGE @s 3 abc
RPUSH @l # x|RPUSH @l # x|LPOP @l|LMOVE @l @l LEFT RIGHT|LTRIM @l 0 20|HSET @h ~20 #|HSET @h ~20 #|HINCRBY @h n 2|HDEL @h ~20
ZADD @z ~100 ~20|ZINCRBY @z 1.5 ~20|ZPOPMIN @z|ZUNIONSTORE @z 2 @z @z|SADD @u ~30|SMOVE @u @u ~30|SINTERSTORE @u @u @u
XADD @x MAXLEN 50 #-1 f v|XGROUP CREATE @x g 0|XREADGROUP GROUP g c~2 COUNT 3 STREAMS @x >|XDEL @x #-1|XACK @x g ~999-1
RENAME @s @s|RENAME @h @h|COPY @z @z REPLACE|COPY @l @l REPLACE|PEXPIREAT @h ^|PEXPIREAT @s ^|PERSIST @s|MSET @s # @n 5 @m #
EVAL redis.call('HSET',KEYS[1],ARGV[1],ARGV[2]);return(redis.call('INCR',KEYS[2])) 2 @h @n ~40 #`, "\n")

func (b mirroredClient) load(ctx context.Context, client int, tags []string, sent *atomic.Int64, pause time.Duration) {
	var all []string
	for _, line := range commands {
		all = append(all, strings.Split(line, "|")...)
	}
	hour := strconv.FormatInt(time.Now().Add(time.Hour).UnixMilli(), 10)
	r := rand.New(rand.NewPCG(uint64(client), 1))
	for i := 1; ctx.Err() == nil; i++ {
		tag := tags[r.IntN(len(tags))]
		args := strings.Fields(all[r.IntN(len(all))])
		for j, arg := range args {
			switch arg[0] {
			case '@':
				args[j] = fmt.Sprintf("{%s}%s%d", tag, arg[1:], r.IntN(3))
			case '~':
				n, rest, _ := strings.Cut(arg[1:], "-")
				limit, _ := strconv.Atoi(n)
				if args[j] = strconv.Itoa(r.IntN(limit)); rest != "" {
					args[j] += "-" + rest
				}
			case '#':
				args[j] = strconv.Itoa(i) + arg[1:]
			case '^':
				args[j] = hour
			}
		}
		b.do(args...)
		sent.Add(1)
		time.Sleep(pause) // limits the write rate
	}
}

// tags returns n hash tags that map to the migrating slots.
func (t *trial) tags(n int) (tags []string) {
	for i := 0; len(tags) < n; i++ {
		if tag := "t" + strconv.Itoa(i); t.slots[topology.SlotOf([]byte(tag))] {
			tags = append(tags, tag)
		}
	}
	return tags
}

// TestTargetMatchesReferenceUnderLoad compares the target, after a migration under mixed load, with a server that was never
// migrated.
func TestTargetMatchesReferenceUnderLoad(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	t.Run("whole", func(t *testing.T) { t.Parallel(); moveUnderLoad(t, defaults, 0) })
	t.Run("in parts", func(t *testing.T) {
		t.Parallel()
		small := defaults
		small.Big = fence.Limits{Bytes: 200, Elements: 5}
		moveUnderLoad(t, small, 2*time.Millisecond) // without a pause, all keys would always be dirty
	})
}

func moveUnderLoad(t *testing.T, limits Limits, pause time.Duration) {
	trial := newTrial(t)
	const clients = 4
	tags := trial.tags(200)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var load sync.WaitGroup
	var sent atomic.Int64
	for i := range clients {
		load.Go(func() { trial.client().load(ctx, i, tags[i*len(tags)/clients:(i+1)*len(tags)/clients], &sent, pause) })
	}
	resptest.WaitFor(t, "some load", func() bool { return sent.Load() > 3000 })
	err := trial.move(func(cfg *Config) { cfg.Limits = func() Limits { return limits } })
	more := sent.Load() + 500
	resptest.WaitFor(t, "load after the migration", func() bool { return err != nil || sent.Load() > more })
	stop()
	load.Wait()
	if err != nil {
		t.Fatal(err)
	}
	trial.compare()
}

// TestWaitsForReplicas checks that Finish without a deadline waits until a replica has the last copies.
func TestWaitsForReplicas(t *testing.T) {
	t.Parallel()
	tr := newTrial(t)
	replica := tr.to.StartReplica(t)
	tr.do(replica, "REPLICAOF NO ONE")
	tr.do(tr.from, "SET "+tr.tags(1)[0]+" v")
	cfg := tr.config()
	cfg.Unfollowed, cfg.Replicas = true, []resp.ClientOptions{{Addr: replica.Addr, Timeout: resptest.Patience}}
	m := mustOpen(t, cfg)
	done := make(chan error, 1)
	go func() { done <- m.Finish(t.Context(), time.Time{}) }()
	resptest.WaitFor(t, "the copy", func() bool { return tr.do(tr.to, "DBSIZE").Int > 1 }) // the count includes the marker
	tr.do(replica, fmt.Sprintf("REPLICAOF 127.0.0.1 %d", tr.to.Port))
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// TestWaitForFsyncIsReported checks that a migration reports that it is waiting for the target's disk, and continues after the
// fsync.
func TestWaitForFsyncIsReported(t *testing.T) {
	resptest.EveryServer(t)
	t.Parallel()
	tr := newTrial(t, "--appendonly", "yes")
	cfg, reasons := tr.config(), make(chan string, 1)
	cfg.Explain = func(reason string) {
		select {
		case reasons <- reason:
		default:
		}
	}
	m := mustOpen(t, cfg)
	if !m.target.AtLeast(7, 2) {
		t.Skip("WAITAOF needs Redis 7.2")
	}
	tr.do(tr.to, "CONFIG SET appendfsync no")
	tr.do(tr.from, "SET "+tr.tags(1)[0]+" v")
	done := make(chan error, 1)
	go func() { done <- m.Run(t.Context()) }()
	select {
	case reason := <-reasons:
		if !strings.Contains(reason, tr.to.Addr) {
			t.Errorf("the reason is %q", reason)
		}
	case err := <-done:
		t.Fatalf("the migration did not wait: %v", err)
	}
	tr.do(tr.to, "CONFIG SET appendfsync everysec")
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// TestDeletionsReachReplicas checks that Replicated waits for a delayed replica.
func TestDeletionsReachReplicas(t *testing.T) {
	t.Parallel()
	tr := newTrial(t)
	replica := tr.from.StartReplica(t)
	tr.do(tr.from, "SET k v")
	resptest.WaitFor(t, "the key at the replica", func() bool { return tr.do(replica, "DBSIZE").Int == 1 })
	c := dial(t, tr.from)
	replica.Pause(t)
	if _, err := c.One(t.Context(), "UNLINK", "k"); err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- Replicated(t.Context(), c, 1) }()
	resptest.WaitFor(t, "the wait", func() bool { return resp.ParseInfo(tr.do(tr.from, "INFO clients").Text())["blocked_clients"] == "1" })
	replica.Continue(t)
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	if n := tr.do(replica, "DBSIZE").Int; n != 0 {
		t.Errorf("%d keys are left at the replica", n)
	}
}

// TestIdleConnectionsSurvive uses servers that close idle clients, which could happen while a job is paused.
func TestIdleConnectionsSurvive(t *testing.T) {
	t.Parallel()
	tr := newTrial(t, "--timeout", "3")
	replica := tr.to.StartReplica(t, "--timeout", "3")
	m := tr.copied(func(cfg *Config) {
		cfg.Replicas = []resp.ClientOptions{{Addr: replica.Addr, Timeout: resptest.Patience}}
	})
	tr.do(replica, "CLIENT SETNAME unused")
	resptest.WaitFor(t, "an idle client to be closed", func() bool { return !strings.Contains(replica.Do(t, "CLIENT", "LIST"), "name=unused") })
	if err := m.Finish(t.Context(), time.Now().Add(resptest.Patience)); err != nil {
		t.Fatal(err)
	}
}
