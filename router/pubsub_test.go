package router

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"codis/migrate/fence"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestPubSubMatchesRedis compares a subscriber's replies and messages with a redis-server's, in both protocols.
func TestPubSubMatchesRedis(t *testing.T) {
	inBothProtocols(t, func(t *testing.T, p *pair, r *Router) {
		publish := [2]*wire{dialWire(t, r), dialAddr(t, strings.TrimPrefix(p.plain.conn.RemoteAddr().String(), "tcp:"))}
		both := func(line string) {
			t.Helper()
			for _, w := range publish {
				w.do(strings.Fields(line)...)
			}
			if got, want := p.routed.read(), p.plain.read(); got != want {
				t.Errorf("%s:\nrouted %q\nplain  %q", line, got, want)
			}
		}
		p.same("UNSUBSCRIBE")
		p.same("SUBSCRIBE", "a")
		p.same("PSUBSCRIBE", "b*")
		p.same("SSUBSCRIBE", "c")
		both("PUBLISH a hello")
		both("PUBLISH bc hello")
		both("SPUBLISH c hello")
		p.same("PING")
		p.same("PING", "x")
		p.same("GET", "k")
		p.same("SUBSCRIBE", "a")
		p.same("UNSUBSCRIBE", "a")
		p.same("UNSUBSCRIBE", "never")
		p.same("PUNSUBSCRIBE")
		p.same("SUNSUBSCRIBE", "c")
		p.same("GET", "k")
		p.same("PSUBSCRIBE", "x")
		p.same("RESET")
		p.same("PUBLISH", "x", "1")
	})
}

// TestReplyOffKeepsPushes checks that CLIENT REPLY OFF suppresses neither confirmations nor messages.
func TestReplyOffKeepsPushes(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 1, Config{})
	w := dialWire(t, r)
	w.do("HELLO", "3")
	w.send("CLIENT REPLY OFF\r\nSUBSCRIBE c\r\nPING\r\n")
	w.wantNext(">3\r\n" + bulk("subscribe") + bulk("c") + ":1\r\n")
	dialWire(t, r).do("PUBLISH", "c", "x")
	w.wantNext(">3\r\n" + bulk("message") + bulk("c") + bulk("x"))
	w.send("UNSUBSCRIBE c\r\n")
	w.wantNext(">3\r\n" + bulk("unsubscribe") + bulk("c") + ":0\r\n")
}

// TestMessageReachesEveryNodeOnce covers subscribers on different loops and nodes, and each way to publish (COMMANDS P1).
func TestMessageReachesEveryNodeOnce(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	r, servers := newCluster(t, 2, Config{Loops: 2})
	other := newRouter(t, Config{}, newState(t, servers[0].Addr, servers[1].Addr))
	one, two := keysOf(r, 1, 1, "a")[0], keysOf(r, 2, 1, "b")[0]
	var subscribers []*wire
	for _, at := range []*Router{r, r, r, other} {
		w := dialWire(t, at)
		w.send("SUBSCRIBE " + one + " " + two + "\r\n")
		for i, name := range []string{one, two} {
			w.wantNext("*3\r\n" + bulk("subscribe") + bulk(name) + fmt.Sprintf(":%d\r\n", i+1))
		}
		subscribers = append(subscribers, w)
	}
	publisher := dialWire(t, r)
	for i, c := range []string{"PUBLISH %s 0", "EVAL return(redis.call('publish',ARGV[1],'1')) 1 " + two + " %s"} {
		publisher.do(strings.Fields(fmt.Sprintf(c, one))...)
		for _, w := range subscribers {
			w.wantNext("*3\r\n" + bulk("message") + bulk(one) + bulk(fmt.Sprint(i)))
		}
	}
	publisher.send("MULTI\r\nSET " + two + " 1\r\nPUBLISH " + one + " 2\r\nEXEC\r\n")
	for _, w := range subscribers {
		w.wantNext("*3\r\n" + bulk("message") + bulk(one) + bulk("2"))
		w.wantNoReply()
		w.wantReply("*3\r\n"+bulk("unsubscribe")+bulk(one)+":1\r\n", "UNSUBSCRIBE", one)
	}
	resptest.WaitFor(t, "no subscribers are left", func() bool { return dialWire(t, r).do("PUBLISH", one, "x") == ":0\r\n" })
}

// TestConfirmedSubscriberMissesNothing delays one master's confirmation (COMMANDS P2).
func TestConfirmedSubscriberMissesNothing(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	r, servers := newCluster(t, 2, Config{})
	channel := keysOf(r, 2, 1, "c")[0]
	publisher := dialWire(t, r)
	publisher.wantReply(":0\r\n", "PUBLISH", channel, "before")
	servers[1].Pause(t)
	w := dialWire(t, r)
	w.send("SUBSCRIBE " + channel + "\r\n")
	w.wantNoReply()
	publisher.send("PUBLISH " + channel + " meanwhile\r\n")
	servers[1].Continue(t)
	w.wantNext("*3\r\n" + bulk("subscribe") + bulk(channel) + ":1\r\n")
	publisher.read()
	publisher.wantReply(":1\r\n", "PUBLISH", channel, "behind")
	for got := ""; !strings.Contains(got, "behind"); {
		got = w.read()
	}
}

// TestOutputLimitDoesNotLimitSubscriptions checks that a server's output window does not apply to listeners (COMMANDS P2).
func TestOutputLimitDoesNotLimitSubscriptions(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	r, servers := newCluster(t, 1, Config{Loops: 1})
	r.SetHealth(map[string]Health{servers[0].Addr: {Usable: true, OutputLimit: usualReply}})
	w := dialWire(t, r)
	for i := range 5 {
		name := fmt.Sprint("c", i)
		w.wantReply("*3\r\n"+bulk("subscribe")+bulk(name)+fmt.Sprintf(":%d\r\n", i+1), "SUBSCRIBE", name)
	}
}

// TestSubscribersAreClosedAfterAGap checks that the loss of a listener closes the subscribers of all channels, because a script can
// publish on any group (COMMANDS P3).
func TestSubscribersAreClosedAfterAGap(t *testing.T) {
	t.Parallel()
	n := newPromoter(t, Config{})
	one, two := keysOf(n.r, 1, 1, "a")[0], keysOf(n.r, 2, 1, "b")[0]
	subscribe := func(command, name string) *wire {
		w := dialWire(t, n.r)
		if got := w.do(command, name); !strings.HasSuffix(got, ":1\r\n") {
			t.Fatalf("%s %s: %q", command, name, got)
		}
		return w
	}
	w := dialWire(t, n.r)
	for _, interrupt := range []func(){
		func() { n.master.Do(t, "CLIENT", "KILL", "TYPE", "pubsub") },
		func() {
			n.begin(topology.PromotionFailover)
			n.waitAcked()
			n.done()
		},
	} {
		subscribers := []*wire{subscribe("SUBSCRIBE", one), subscribe("SUBSCRIBE", two), subscribe("PSUBSCRIBE", two+"*"), subscribe("PSUBSCRIBE", two)}
		interrupt()
		for _, subscriber := range subscribers {
			subscriber.wantClosed()
		}
	}
	first, second := subscribe("SUBSCRIBE", one), subscribe("SUBSCRIBE", two)
	w.wantReply(":1\r\n", "PUBLISH", one, "x")
	w.wantReply(":1\r\n", "EVAL", "return redis.call('publish',ARGV[1],'y')", "1", one, two)
	first.wantNext("*3\r\n" + bulk("message") + bulk(one) + bulk("x"))
	second.wantNext("*3\r\n" + bulk("message") + bulk(two) + bulk("y"))
}

// TestMessagesOfOneSlotKeepTheirOrder covers the order that guarantees.md promises: channels and script keys with a common hash tag.
func TestMessagesOfOneSlotKeepTheirOrder(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 2, Config{Loops: 2})
	subscriber, publisher := dialWire(t, r), dialWire(t, r)
	subscriber.do("PSUBSCRIBE", "*")
	const messages = 100
	channel := func(i int) string { return fmt.Sprint("{app}:", i) }
	for i := 0; i < messages; i += 2 {
		publisher.do("PUBLISH", channel(i), "x")
		publisher.do("EVAL", "return redis.call('publish',ARGV[1],'x')", "1", fmt.Sprint("key:{app}:", i), channel(i+1))
	}
	for i := range messages {
		subscriber.wantNext("*4\r\n" + bulk("pmessage") + bulk("*") + bulk(channel(i)) + bulk("x"))
	}
}

// TestSwitchoverLosesNoMessage checks that a switchover neither loses nor duplicates messages, and closes no client (COMMANDS P4).
func TestSwitchoverLosesNoMessage(t *testing.T) {
	resptest.Race(t)
	t.Parallel()
	n := newPromoter(t, Config{Loops: 2})
	channel := keysOf(n.r, 1, 1, "a")[0]
	var subscribers []*wire
	for range 4 {
		w := dialWire(t, n.r)
		w.wantReply("*3\r\n"+bulk("psubscribe")+bulk("*")+":1\r\n", "PSUBSCRIBE", "*")
		subscribers = append(subscribers, w)
	}
	const before, last = 200, 600
	var reached atomic.Int64
	published := make(chan struct{})
	go func() {
		defer close(published)
		w := dialWire(t, n.r)
		for i := range last {
			w.do("PUBLISH", channel, fmt.Sprint(i))
			reached.Store(int64(i))
		}
	}()
	resptest.WaitFor(t, "messages", func() bool { return reached.Load() > before })
	n.begin(topology.PromotionSwitchover)
	n.waitAcked()
	offset := func(s *resptest.Server, field string) string {
		return resp.ParseInfo(s.Do(t, "INFO", "replication"))[field]
	}
	resptest.WaitFor(t, "the same offsets", func() bool {
		return offset(n.master, "master_repl_offset") == offset(n.replica, "slave_repl_offset")
	})
	n.replica.Do(t, "REPLICAOF", "NO", "ONE")
	n.master.Do(t, "REPLICAOF", "127.0.0.1", fmt.Sprint(n.replica.Port)) // as a replica, the old master delivers every message again
	n.apply(topology.PromotionDone{Group: 1, Epoch: n.epoch(), Server: topology.Server{Addr: n.replica.Addr, Version: "7.0.15"}})
	<-published
	for _, w := range subscribers {
		for i := range last {
			w.wantNext("*4\r\n" + bulk("pmessage") + bulk("*") + bulk(channel) + bulk(fmt.Sprint(i)))
		}
		w.wantNoReply()
	}
}

// TestEventsComeFromTheOwner checks that a migration's copies and deletions cause no keyspace events (COMMANDS E2).
func TestEventsComeFromTheOwner(t *testing.T) {
	t.Parallel()
	m := newMover(t, Config{}, "notify-keyspace-events", "KEA")
	key := m.keys(1, "k")[0]
	by, of := dialWire(t, m.r), dialWire(t, m.r)
	by.do("SUBSCRIBE", "__keyevent@0__:del")
	of.do("SUBSCRIBE", "__keyspace@0__:"+key)
	event := "*3\r\n" + bulk("message") + bulk("__keyevent@0__:del") + bulk(key)
	change := func(server int, want string) {
		t.Helper()
		m.servers[server].Do(t, "SET", key, "v")
		m.servers[server].Do(t, "DEL", key)
		m.servers[server].Do(t, "SET", "\x00codis:x", "v")
		m.servers[server].Do(t, "DEL", "\x00codis:x")
		if want != "" {
			by.wantNext(want)
			for _, what := range []string{"set", "del"} {
				of.wantNext("*3\r\n" + bulk("message") + bulk("__keyspace@0__:"+key) + bulk(what))
			}
		}
		by.wantNoReply()
		of.wantNoReply()
	}
	change(0, event)
	change(1, "")
	m.hold()
	change(1, "") // the migration's copies
	m.servers[1].Do(t, "PUBLISH", fence.OwnerChannel, fence.OwnerMark(m.epoch))
	change(1, event)
	m.apply(topology.SlotsSwitch{Job: m.job, Epoch: m.epoch})
	change(0, "") // the source deletes the migrated keys
	change(1, event)
}

// TestSlowSubscriberIsClosed checks that a slow subscriber is closed while the others get every message (COMMANDS P5).
func TestSlowSubscriberIsClosed(t *testing.T) {
	t.Parallel()
	r := newLive(t, 1, Config{}, "pubsub-output-limit", "1mb").r
	slow, fast := dialWire(t, r), dialWire(t, r)
	for _, w := range []*wire{slow, fast} {
		w.do("SUBSCRIBE", "c")
	}
	publisher := dialWire(t, r)
	message := strings.Repeat("x", 1<<20)
	for range 32 { // the socket buffers absorb several megabytes
		publisher.do("PUBLISH", "c", message)
		fast.read()
	}
	waitClients(t, r, 2)
}

// TestPubSubCountsAllNodes checks that PUBSUB counts the subscribers of all nodes, even with a master down (COMMANDS P7).
func TestPubSubCountsAllNodes(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 2, Config{Loops: 2})
	other := newRouter(t, Config{}, newState(t, servers[0].Addr, servers[1].Addr))
	dialWire(t, r).wantReply("*0\r\n", "PUBSUB", "CHANNELS")
	for _, at := range []*Router{r, r, other} {
		w := dialWire(t, at)
		w.do("SUBSCRIBE", "Ab")
		w.do("PSUBSCRIBE", "p*")
		w.do("SSUBSCRIBE", "sh")
	}
	w := dialWire(t, r)
	w.wantReply("*4\r\n$2\r\nAb\r\n:3\r\n$1\r\nx\r\n:0\r\n", "PUBSUB", "NUMSUB", "Ab", "x")
	w.wantReply("*2\r\n$2\r\nsh\r\n:3\r\n", "PUBSUB", "SHARDNUMSUB", "sh")
	w.wantReply(":1\r\n", "PUBSUB", "NUMPAT")
	w.wantReply("*1\r\n$2\r\nAb\r\n", "PUBSUB", "CHANNELS")
	w.wantReply("*0\r\n", "PUBSUB", "CHANNELS", "a*")
	w.wantReply("*1\r\n$2\r\nsh\r\n", "PUBSUB", "SHARDCHANNELS", "s?")
	servers[0].Kill() // the other master can carry the query
	w.wantReply(":1\r\n", "PUBSUB", "NUMPAT")
}

// TestPubSubCountSurvivesFaults disturbs the master that carries the first query (COMMANDS P7).
func TestPubSubCountSurvivesFaults(t *testing.T) {
	t.Parallel()
	for _, fault := range []string{"stalled", "demoted", "unanswered", "frozen node"} {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			r, servers := newCluster(t, 2, Config{})
			table := newState(t, servers[1].Addr) // this node's loop replies only through the second master
			dialWire(t, newRouter(t, Config{}, table)).do("SUBSCRIBE", "c")
			switch fault {
			case "stalled":
				servers[0].Pause(t)
			case "demoted":
				servers[0].Do(t, "REPLICAOF", "127.0.0.1", fmt.Sprint(servers[1].Port))
			case "frozen node":
				dialAddr(t, servers[1].Addr).do("SUBSCRIBE", queryChannel)
				fallthrough
			case "unanswered":
				dialAddr(t, servers[0].Addr).do("SUBSCRIBE", queryChannel)
			}
			dialWire(t, r).wantReply("*2\r\n"+bulk("c")+":1\r\n", "PUBSUB", "NUMSUB", "c")
		})
	}
}

// TestPublishToFailedMasterReturnsZero checks that PUBLISH to a failed master returns 0, while writes and transactions get an error
// (COMMANDS P8).
func TestPublishToFailedMasterReturnsZero(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 1, Config{})
	servers[0].Pause(t)
	failed := "-ERR group 1 server " + servers[0].Addr
	transaction := dialWire(t, r)
	for _, request := range []string{"MULTI", "PUBLISH news x", "INCR news"} {
		transaction.do(strings.Fields(request)...)
	}
	transaction.send("EXEC\r\n")
	want := map[*wire]string{transaction: failed}
	for request, reply := range map[string]string{"PUBLISH news x": ":0\r\n", "SPUBLISH news x": ":0\r\n", "INCR news": failed} {
		w := dialWire(t, r)
		w.send(request + "\r\n")
		want[w] = reply
	}
	waitInflight(t, r, int32(len(want)))
	servers[0].Kill()
	for w, reply := range want {
		w.wantNextPrefix(reply)
	}
}
