package router

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// renaming is a cluster without rules, in which the key from is in group 1 and the key to in group 2.
type renaming struct {
	*testing.T
	r        *Router
	servers  []*resptest.Server
	w        *wire
	from, to string
}

func newRenaming(t *testing.T, cfg Config, settings ...string) *renaming {
	resptest.EveryServer(t)
	t.Parallel()
	resptest.Needs(t, 6, 2)
	r, servers := newCluster(t, 3, cfg, append(settings, "transactions", "batch")...)
	c := &renaming{t, r, servers, dialWire(t, r), keysOf(r, 1, 1, "id:")[0], keysOf(r, 2, 1, "id:")[0]}
	c.w.do("SELECT", "3")
	return c
}

func (c *renaming) dial(r *Router) *wire {
	w := dialWire(c, r)
	w.do("SELECT", "3")
	return w
}

// stopBefore sends a command, and returns once the server of the given step, 2 to 5, holds that step back.
func (c *renaming) stopBefore(step int, name string) (held *resptest.Server) {
	for at := 2; at <= step; at++ {
		next := c.servers[at%2]
		if next.Do(c, "CLIENT", "PAUSE", "600000", "WRITE"); held == nil {
			c.w.send(string(resp.AppendCommandStrings(nil, name, c.from, c.to)))
		} else {
			held.Do(c, "CLIENT", "UNPAUSE")
		}
		held = next
		if c.awaitBlocked(held, "1"); at == 2 {
			resptest.WaitFor(c, "the ticket", func() bool { return c.direct(1, "EXISTS", fence.RenamesKey).Int == 1 })
		}
	}
	return held
}

func (c *renaming) awaitBlocked(s *resptest.Server, n string) {
	resptest.WaitFor(c, n+" paused requests", func() bool { return resp.ParseInfo(s.Do(c, "INFO", "clients"))["blocked_clients"] == n })
}

func (c *renaming) direct(server int, args ...string) resp.Reply {
	client := resptest.Connect(c, resp.ClientOptions{Addr: c.servers[server].Addr, DB: 3})
	defer client.Close()
	return resptest.Do(c, client, args...)
}

// reserved returns the reserved keys of all servers.
func (c *renaming) reserved() (keys []string) {
	for i := range c.servers {
		keys = append(keys, c.direct(i, "KEYS", fence.Prefix+"*").Strings()...)
	}
	return keys
}

// wantSettled waits until no rename is in progress, and checks the values of both keys.
func (c *renaming) wantSettled(w *wire, want string) {
	c.Helper()
	resptest.WaitFor(c, "the rename to be settled", func() bool {
		return !slices.ContainsFunc(c.reserved(), func(key string) bool { return strings.HasPrefix(key, fence.RenamesKey) })
	})
	if got := strings.Join(resptest.Parse(c, w.do("MGET", c.from, c.to)).Strings(), ","); got != want {
		c.Errorf("got the values %q, want %q", got, want)
	}
}

func TestRenameBetweenIDsNeedsNoRule(t *testing.T) {
	c := newRenaming(t, Config{}, "dump-restore", "no", "notify-keyspace-events", "KEA")
	events, waiter := dialWire(t, c.r), c.dial(c.r)
	c.w.do("RPUSH", c.from, "a", "b")
	c.w.do("EXPIRE", c.from, "1000")
	events.do("PSUBSCRIBE", "__keyevent@3__:*")
	c.w.wantReply(okText, "RENAME", c.from, c.to)
	c.w.wantReply("-ERR no such key\r\n", "RENAME", c.from, c.to)
	c.w.wantReply("-ERR no such key\r\n", "RENAMENX", c.from, c.to)
	c.w.wantReply(":1\r\n", "DBSIZE")
	if ttl := resptest.Parse(t, c.w.do("TTL", c.to)).Int; ttl < 900 || ttl > 1000 {
		t.Errorf("got the TTL %d, want about 1000", ttl)
	}
	c.w.do("SET", c.from, "v")
	c.w.do("PERSIST", c.to)
	var got []string
	for range 4 {
		message := resptest.Parse(t, events.read()).Strings()
		got = append(got, strings.TrimPrefix(message[2], "__keyevent@3__:")+" "+message[3])
	}
	if slices.Sort(got); !slices.Equal(got, []string{"persist " + c.to, "rename_from " + c.from, "rename_to " + c.to, "set " + c.from}) {
		t.Errorf("got the events %q", got)
	}
	c.w.wantReply(":0\r\n", "RENAMENX", c.to, c.from)
	c.w.wantReply(":1\r\n", "COPY", c.to, c.from, "REPLACE")
	c.w.do("DEL", c.to)
	waiter.send("BLPOP " + c.to + " 0\r\n")
	waitBlocked(t, c.r, 1)
	c.w.wantReply(":1\r\n", "RENAMENX", c.from, c.to)
	waiter.wantNextPart("\r\na\r\n")
	if left := c.reserved(); left != nil {
		t.Errorf("got the reserved keys %q", left)
	}

	c.w.wantPrefix("-CROSSSLOT", "RENAME", "board:new", "board")
	c.w.wantPrefix("-CROSSSLOT", "RENAME", "draft:7", "post:7")
	changeState(c.r, func(s *topology.State) { s.Format = 10 })
	resptest.WaitFor(t, "the older format", func() bool { return strings.HasPrefix(c.w.do("RENAME", c.from, c.to), "-CROSSSLOT") })
	changeState(c.r, func(s *topology.State) { s.Format = topology.StateFormat })
	resptest.WaitFor(t, "the newer format", func() bool { return c.w.do("RENAME", c.from, c.to) == "-ERR no such key\r\n" })
	changeState(c.r, func(s *topology.State) { s.Settings = withSettings(t, s, "transactions", "one-slot").Settings })
	resptest.WaitFor(t, "one-slot", func() bool { return strings.HasPrefix(c.w.do("RENAME", c.from, c.to), "-CROSSSLOT") })
}

func TestRenameInvalidatesTrackedKeys(t *testing.T) {
	c := newRenaming(t, Config{})
	c.w.do("SET", c.from, "v")
	reader := c.dial(c.r)
	reader.do("HELLO", "3")
	reader.do("CLIENT", "TRACKING", "ON")
	reader.do("MGET", c.from, c.to)
	c.w.do("HELLO", "3")
	c.w.wantReply(okText, "RENAME", c.from, c.to)
	if got := reader.read() + reader.read(); !resptest.ContainsAll(got, c.from+"\r\n", c.to+"\r\n") {
		t.Errorf("got the invalidations %q", got)
	}
}

func TestOneOfConcurrentRenamesSucceeds(t *testing.T) {
	resptest.Race(t)
	c := newRenaming(t, Config{Loops: 2})
	var clients []*wire
	for range 6 {
		clients = append(clients, c.dial(c.r))
	}
	for round := range 100 {
		c.w.do("SET", c.from, "v")
		var all sync.WaitGroup
		var succeeded atomic.Int64
		names := []string{"EXISTS", c.from}
		for i, w := range clients {
			to := fmt.Sprint("new:", 10000+round*10+i)
			names = append(names, to)
			all.Go(func() {
				if reply := w.do("RENAME", c.from, to); reply == okText {
					succeeded.Add(1)
				} else if reply != "-ERR no such key\r\n" {
					t.Errorf("got %q", reply)
				}
			})
		}
		if all.Wait(); succeeded.Load() != 1 {
			t.Fatalf("%d renames succeeded", succeeded.Load())
		}
		c.w.wantReply(":1\r\n", names...)
	}
	c.w.wantReply(":100\r\n", "DBSIZE")
}

func TestRefusedRenameKeepsTheSource(t *testing.T) {
	// interfere runs a command on the destination's server just before the delivery.
	interfere := func(c *renaming, name string, args ...string) {
		c.w.do("SET", c.from, "v", "EX", "1000")
		held := c.stopBefore(2, name)
		c.direct(1, args...)
		held.Do(c, "CLIENT", "UNPAUSE")
	}
	t.Run("a new destination", func(t *testing.T) {
		c := newRenaming(t, Config{})
		interfere(c, "RENAMENX", "SET", c.to, "new")
		c.w.wantNext(":0\r\n")
		c.wantSettled(c.w, "v,new")
	})
	t.Run("full servers", func(t *testing.T) {
		c := newRenaming(t, Config{})
		interfere(c, "RENAME", "CONFIG", "SET", "maxmemory", "1")
		if got := c.w.read(); !strings.HasPrefix(got, "-OOM") || !strings.Contains(got, "the source remains") {
			t.Errorf("got %q", got)
		}
		c.w.wantPrefix("-OOM", "RENAME", c.from, c.to)
		c.wantSettled(c.w, "v,")
		c.servers[1].Do(t, "CONFIG", "SET", "maxmemory", "0")
		c.servers[0].Do(t, "CONFIG", "SET", "maxmemory", "1")
		c.w.wantReply(okText, "RENAME", c.from, c.to)
		c.wantSettled(c.w, ",v")
	})
	t.Run("too few replicas", func(t *testing.T) {
		c := newRenaming(t, Config{}, "durability-replicas", "1", "durability-timeout", "10ms")
		c.direct(0, "SET", c.from, "v")
		c.w.wantPrefix("-NOREPLICAS a step of the rename", "RENAME", c.from, c.to)
		c.wantSettled(c.w, "v,")
	})
	for server := range 2 {
		t.Run("no scripts", func(t *testing.T) {
			c := newRenaming(t, Config{})
			c.w.do("SET", c.from, "v")
			c.servers[server].Do(t, "ACL", "SETUSER", "default", "-eval")
			c.w.wantPrefix("-CROSSSLOT", "RENAME", c.from, c.to)
			c.wantSettled(c.w, "v,")
		})
	}
}

func TestRenameOfAStoppedNodeIsSettled(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	for _, test := range []struct {
		name string
		step int
		// meanwhile runs before the other node takes over. migrates gives both slots to group 3.
		meanwhile string
		migrates  bool
		want      string
	}{
		{name: "not parked", step: 2, want: "v,old"},
		{name: "parked", step: 3, want: "v,old"},
		{name: "delivered", step: 4, want: ",v"},
		{name: "dropped", step: 5, want: ",v"},
		{name: "new destination", step: 3, meanwhile: "SET to new", want: "v,new"},
		{name: "new source", step: 3, meanwhile: "SET from new", want: "new,v"},
		{name: "both new", step: 3, meanwhile: "MSET from new to newer", want: "new,newer"},
		{name: "new source and deleted destination", step: 3, meanwhile: "SET from new;DEL to", want: "new,"},
		{name: "delivered and deleted", step: 4, meanwhile: "DEL to", want: ","},
		{name: "delivered and overwritten", step: 4, meanwhile: "SET to new", want: ",new"},
		{name: "flushed", step: 3, meanwhile: "FLUSHDB", want: ","},
		{name: "parked and migrated", step: 3, migrates: true, want: "v,"},
	} {
		t.Run(test.name, func(t *testing.T) {
			c := newRenaming(t, Config{}, "flush-commands", "yes")
			c.w.do("SET", c.from, "v", "EX", "1000")
			c.w.do("SET", c.to, "old")
			held := c.stopBefore(test.step, "RENAME")
			ctx, cancel := context.WithCancel(t.Context())
			cancel()
			_ = c.r.Stop(ctx)
			c.awaitBlocked(held, "0")
			held.Do(t, "CLIENT", "UNPAUSE")

			writer := c.dial(newRouter(t, Config{}, c.r.state))
			for line := range strings.FieldsFuncSeq(test.meanwhile, func(r rune) bool { return r == ';' }) {
				writer.do(strings.Fields(strings.NewReplacer("from", c.from, "to", c.to).Replace(line))...)
			}
			state := *c.r.state
			if test.migrates {
				state.Slots[topology.SlotOf([]byte(c.from))].Group, state.Slots[topology.SlotOf([]byte(c.to))].Group = 3, 3
			}
			var w *wire
			for range 2 { // they compete
				w = c.dial(newRouter(t, Config{Lapsed: func() []string { return nil }}, &state))
			}
			c.wantSettled(w, test.want)
			if at := slices.Index(strings.Split(test.want, ","), "v"); at >= 0 && resptest.Parse(t, w.do("TTL", []string{c.from, c.to}[at])).Int < 900 {
				t.Error("the TTL is lost")
			}
			if left, want := c.reserved(), strings.HasPrefix(test.want, "new,") && test.want != "new,v"; (len(left) == 1) != want {
				t.Errorf("got the reserved keys %q, want a quarantined one: %v", left, want)
			}
		})
	}
}

func TestInterruptedRenameIsSettledByItsNode(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	t.Run("stalled destination", func(t *testing.T) {
		c := newRenaming(t, Config{})
		c.w.do("SET", c.from, "v")
		held := c.stopBefore(3, "RENAME")
		changeState(c.r, func(s *topology.State) { s.Settings = withSettings(t, s, "backend-timeout", "500ms").Settings })
		c.w.wantNextPart("outcome unknown")
		c.awaitBlocked(held, "0")
		changeState(c.r, func(s *topology.State) { s.Settings = withSettings(t, s, "backend-timeout", "1m").Settings })
		held.Do(t, "CLIENT", "UNPAUSE")
		c.wantSettled(c.dial(c.r), "v,")
	})
	t.Run("lost lease", func(t *testing.T) {
		var until atomic.Int64
		until.Store(1 << 60)
		c := newRenaming(t, Config{LeaseUntil: until.Load})
		c.w.do("SET", c.from, "v")
		held := c.stopBefore(2, "RENAME")
		until.Store(0)
		held.Do(t, "CLIENT", "UNPAUSE")
		c.w.wantNextPart("outcome unknown")
		until.Store(1 << 60)
		c.wantSettled(c.dial(c.r), "v,")
	})
}
