package router

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestDurableWrites checks that every kind of write waits for the replicas under durability-replicas, and that reads do not.
func TestDurableWrites(t *testing.T) {
	t.Parallel()
	n := newPromoter(t, Config{Loops: 2}, "durability-replicas", "1")
	keys := keysOf(n.r, 1, 2, "k")
	w, reader := dialWire(t, n.r), dialWire(t, n.r)
	for _, c := range []struct{ command, want string }{
		{"SET " + keys[0] + " 1", "+OK\r\n"},
		{"GET " + keys[0], "$1\r\n1\r\n"},
		{"EVAL return(redis.call('incr',KEYS[1])) 1 " + keys[0], ":2\r\n"},
		{"DEL " + keys[0] + " " + keys[1], ":1\r\n"},
		{"LPOP " + keys[0], "$-1\r\n"},
		{"HSET " + keys[0] + " f v", ":1\r\n"},
		{"INCR " + keys[0], "-WRONGTYPE Operation against a key holding the wrong kind of value\r\n"},
	} {
		if got := w.do(strings.Fields(c.command)...); got != c.want {
			t.Errorf("%s: got %q, want %q", c.command, got, c.want)
		}
	}
	n.replica.Pause(t)
	for _, command := range []string{
		"SET " + keys[0] + " 2", "MSET " + keys[0] + " 2 " + keys[1] + " 3", "DEL " + keys[1],
		"EVAL return(redis.call('set',KEYS[1],'2')) 1 " + keys[0], "SET " + keys[0] + " " + strings.Repeat("x", 2*directWrite),
	} {
		w := dialWire(t, n.r)
		w.send(string(resp.AppendCommandStrings(nil, strings.Fields(command)...)))
		defer func() {
			if got := w.read(); got[0] == '-' {
				t.Errorf("%.40s: got %q", command, got)
			}
		}()
		w.wantNoReply()
	}
	tx := dialWire(t, n.r)
	tx.wantReply("+OK\r\n", "MULTI")
	tx.wantReply("+QUEUED\r\n", "SET", keys[0], "2")
	tx.send("EXEC\r\n")
	tx.wantNoReply()
	defer tx.wantNext("*1\r\n+OK\r\n")
	if got := reader.do("GET", keys[0]); got[0] != '$' {
		t.Errorf("a reader of another session got %q", got)
	}
	n.replica.Continue(t)
}

// TestDurableCountsOwnReplicas checks that external, detached and diverged replicas never count, even before any probe.
func TestDurableCountsOwnReplicas(t *testing.T) {
	t.Parallel()
	for name, exclude := range map[string]func(n *promoter, addr string){
		"external": nil,
		"detached": func(n *promoter, addr string) { n.apply(topology.ServerDetach{Group: 1, Addr: addr}) },
		"diverged": func(n *promoter, addr string) { n.apply(topology.ReplicaDiverged{Group: 1, Addr: addr}) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newPromoter(t, Config{}, "durability-replicas", "1", "durability-timeout", "100ms")
			key, other, w := keysOf(n.r, 1, 1, "k")[0], n.master.StartReplica(t), dialWire(t, n.r)
			resptest.WaitFor(t, "a durable write", func() bool { return w.do("SET", key, "1") == okText })
			n.replica.Pause(t)
			if exclude != nil {
				n.apply(topology.ServerAttach{Group: 1, Server: topology.Server{Addr: other.Addr, Version: "7.0.15"}})
				resptest.WaitFor(t, "the second replica to count", func() bool { return w.do("SET", key, "1") == okText })
				exclude(n, other.Addr)
				n.waitAcked()
			}
			w.wantPrefix("-NOREPLICAS the write was applied on group 1's master, but only 0 of 1 ", "SET", key, "2")
			w.wantReply(":0\r\n", "WAIT", "1", "50")
			n.replica.Continue(t)
			n.set("durability-timeout", "20s")
			for range 200 { // either replica may acknowledge first
				w.wantReply(okText, "SET", key, "3")
			}
			other.Pause(t)
			w.wantReply(okText, "SET", key, "4")
			w.wantReply(":1\r\n", "WAIT", "1", "0")
		})
	}
}

// TestDurableShortage checks that only the unconfirmed writes of a pipeline get NOREPLICAS.
func TestDurableShortage(t *testing.T) {
	t.Parallel()
	n := newPromoter(t, Config{}, "durability-replicas", "1", "durability-timeout", "100ms")
	key, other := keysOf(n.r, 1, 1, "k")[0], keysOf(n.r, 2, 1, "o")[0]
	w := dialWire(t, n.r)
	resptest.WaitFor(t, "the replica answers in time", func() bool { return w.do("SET", key, "1") == okText })
	n.replica.Pause(t)
	w.send(strings.NewReplacer("k ", key+" ").Replace("GET k \r\nINCR k \r\nGET k \r\nLPUSH k x\r\nINCR k \r\nPING\r\nGET k \r\n"))
	for i, want := range []string{"$1\r\n1\r\n", "-NOREPLICAS ", "$1\r\n2\r\n", "-WRONGTYPE ", "-NOREPLICAS ", "+PONG\r\n", "$1\r\n3\r\n"} {
		if got := w.read(); !strings.HasPrefix(got, want) {
			t.Errorf("reply %d: got %q, want %q", i, got, want)
		}
	}
	if got := w.do("SET", other, "1"); !strings.HasPrefix(got, "-NOREPLICAS the write was applied on group 2's master, but only 0 of 1 ") {
		t.Errorf("a group without replicas: got %q", got)
	}
	n.set("durability-replicas", "0")
	w.wantReply("+OK\r\n", "SET", key, "4")
	n.set("durability-replicas", "1")
	n.replica.Continue(t)
	resptest.WaitFor(t, "the replica is back", func() bool { return w.do("SET", key, "5") == okText })
}

// TestDurableUnconfirmedReplies runs each kind of request in a group that has no replica.
func TestDurableUnconfirmedReplies(t *testing.T) {
	t.Parallel()
	n := newPromoter(t, Config{}, "durability-replicas", "1", "durability-timeout", "10ms")
	key := keysOf(n.r, 2, 1, "k")[0]
	w := dialWire(t, n.r)
	const refused = "-NOREPLICAS "
	for _, strict := range []string{"no", "yes"} {
		n.set("durability-strict", strict)
		for _, c := range []struct{ commands, lenient, strict string }{
			{"MULTI; RPUSH $ x; EXEC", refused, refused},
			{"MULTI; LLEN $; RPUSH $ x; EXEC", refused, refused},
			{"WATCH $; MULTI; RPUSH $ x; EXEC", refused, refused},
			{"WATCH $; RPUSH $ x; MULTI; RPUSH $ x; EXEC", "*-1", "*-1"},
			{"MULTI; LINDEX $ 0; EXEC", "*1\r\n$1\r\nx", "*1\r\n$1\r\nx"},
			{"MULTI; RPUSH $ x; LPOP $; EXEC", "*2", refused},
			{"MULTI; EVAL return(1) 1 $; EXEC", "*1", refused},
			{"EVAL redis.call('RPUSH',KEYS[1],'x') 1 $", "$-1", refused},
			{"LPOP $", "$1\r\nx", refused},
			{"BLPOP $ 0", "*2", refused},
			{"DEL $; BLPOP $ 0.05", "*-1", "*-1"},
		} {
			var got string
			for command := range strings.SplitSeq(c.commands, "; ") {
				got = w.do(strings.Fields(strings.ReplaceAll(command, "$", key))...)
			}
			if want := map[string]string{"no": c.lenient, "yes": c.strict}[strict]; !strings.HasPrefix(got, want) {
				t.Errorf("durability-strict %s, %s: got %q, want %q", strict, c.commands, got, want)
			}
		}
	}
}

// TestStrictBlockedPopConsumesOneElement checks that NOREPLICAS unblocks the client, which would otherwise drain the list.
func TestStrictBlockedPopConsumesOneElement(t *testing.T) {
	t.Parallel()
	n := newPromoter(t, Config{}, "durability-replicas", "1", "durability-timeout", "10ms", "durability-strict", "yes")
	key := keysOf(n.r, 2, 1, "k")[0]
	consumer, producer := dialWire(t, n.r), dialWire(t, n.r)
	consumer.send("BLPOP " + key + " 0\r\n")
	resptest.WaitFor(t, "the client to block", func() bool { return strings.Contains(producer.do("INFO", "clients"), "blocked_clients:1") })
	producer.do("RPUSH", key, "a", "b", "c")
	if got, left := consumer.read(), producer.do("LLEN", key); !strings.HasPrefix(got, "-NOREPLICAS ") || left != ":2\r\n" {
		t.Errorf("got %q, and a length of %q", got, left)
	}
}

// TestDurableOrder checks that long pipelines read their own writes while durability-replicas is toggled.
func TestDurableOrder(t *testing.T) {
	t.Parallel()
	n := newPromoter(t, Config{Loops: 2})
	n.apply(topology.ServerAttach{Group: 2, Server: topology.Server{Addr: n.other.StartReplica(t).Addr, Version: "7.0.15"}})
	var wg sync.WaitGroup
	done := make(chan struct{})
	for i := range 6 {
		c := dialClient(t, n.r)
		mine := keysOf(n.r, 1, 1, fmt.Sprintf("m%d-", i))[0]
		theirs := keysOf(n.r, 2, 1, fmt.Sprintf("t%d-", i))[0]
		wg.Go(func() {
			for round := range 20 {
				var cmds [][]string
				var want []string
				for step := range 20 {
					v := fmt.Sprint(round*1000 + step)
					cmds = append(cmds, []string{"GET", mine}, []string{"MSET", mine, v, theirs, v}, []string{"GET", mine}, []string{"PING"}, []string{"MGET", theirs, mine})
					want = append(want, "", "OK", v, "PONG", v)
				}
				replies, err := c.Pipeline(context.Background(), cmds...)
				if err != nil {
					t.Error(err)
					return
				}
				for k, reply := range replies {
					got := reply.Text()
					if len(reply.Array) == 2 {
						got = reply.Array[0].Text()
						if other := reply.Array[1].Text(); other != got {
							t.Errorf("MGET: %q and %q", got, other)
						}
					}
					if k%5 == 0 && k > 0 {
						want[k] = want[k-1]
					}
					if k > 0 && got != want[k] {
						t.Errorf("round %d, %v: got %q, want %q", round, cmds[k], got, want[k])
						return
					}
				}
			}
		})
	}
	go func() {
		wg.Wait()
		close(done)
	}()
	for i := 0; ; i++ {
		select {
		case <-done:
			return
		case <-time.After(5 * time.Millisecond):
		}
		n.set("durability-replicas", fmt.Sprint(i%2))
	}
}

// TestPauseWaitsForDurableWrite checks that a write counts as in flight while it waits for replicas.
func TestPauseWaitsForDurableWrite(t *testing.T) {
	t.Parallel()
	n := newPromoter(t, Config{}, "durability-replicas", "1")
	key := keysOf(n.r, 1, 1, "k")[0]
	w := dialWire(t, n.r)
	w.wantReply("+OK\r\n", "SET", key, "1")
	n.replica.Pause(t)
	w.send("SET " + key + " 2\r\n")
	resptest.WaitFor(t, "the write is at the master", func() bool { return n.master.Do(t, "GET", key) == "2" })
	n.begin(topology.PromotionSwitchover)
	n.wantUnacked("a WAIT is in flight")
	n.replica.Continue(t)
	w.wantNext("+OK\r\n")
	n.waitAcked()
}

// TestDurableAfterMigration checks that a write waits for the replicas of its slot's new group.
func TestDurableAfterMigration(t *testing.T) {
	t.Parallel()
	m := newMover(t, Config{})
	key := m.keys(1, "k")[0]
	w := dialWire(t, m.r)
	m.servers[1].Do(t, "SET", key, "1")
	m.hold()
	m.waitAcked()
	m.apply(topology.SlotsSwitch{Job: m.job, Epoch: m.epoch})
	m.apply(topology.SettingSet{Name: "durability-replicas", Value: "1"})
	m.apply(topology.SettingSet{Name: "durability-timeout", Value: "50ms"})
	w.wantPrefix("-NOREPLICAS the write was applied on group 2's master", "INCR", key)
	w.wantReply("$1\r\n2\r\n", "GET", key)
}

// TestDurableLosesNothing kills a master under load and checks that the promoted replica has every acknowledged write.
func TestDurableLosesNothing(t *testing.T) {
	t.Parallel()
	n := newPromoter(t, Config{Loops: 2}, "durability-replicas", "1")
	const clients = 8
	keys := keysOf(n.r, 1, clients, "k")
	acknowledged := make([]int, clients)
	var acks atomic.Int64
	stop := make(chan struct{})
	var wg sync.WaitGroup
	for i := range clients {
		c := dialClient(t, n.r)
		wg.Go(func() {
			for v := 1; ; v++ {
				select {
				case <-stop:
					return
				default:
				}
				reply, err := c.Do(context.Background(), "SET", keys[i], fmt.Sprint(v))
				if refused := new(resp.ServerError); err != nil && !errors.As(err, &refused) {
					t.Error(err)
					return
				}
				if err == nil && reply.Text() == "OK" {
					acknowledged[i] = v
					acks.Add(1)
				}
			}
		})
	}
	resptest.WaitFor(t, "some load", func() bool { return acks.Load() >= 20*clients })
	n.master.Kill()
	n.begin(topology.PromotionFailover)
	n.waitAcked()
	n.set("durability-replicas", "0") // the new master has no replica
	n.done()
	close(stop)
	wg.Wait()
	n.set("durability-replicas", "0")
	for i, key := range keys {
		var got int
		_, _ = fmt.Sscan(n.replica.Do(t, "GET", key), &got)
		if got < acknowledged[i] {
			t.Errorf("%s: %d was acknowledged, the new master has %d", key, acknowledged[i], got)
		}
	}
}

func TestIsWrite(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]bool{
		"set": true, "get": false, "eval": true, "eval_ro": false, "evalsha": true, "fcall": true, "fcall_ro": false,
		"flushall": true, "ping": false, "pfcount": false, "getex": true, "dbsize": false, "mset": true,
	} {
		cmd := command.Lookup([]byte(name))
		if cmd == nil {
			t.Fatalf("no command %s", name)
		}
		if got := isWrite(cmd); got != want {
			t.Errorf("%s: %v, want %v", name, got, want)
		}
	}
}
