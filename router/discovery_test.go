package router

import (
	"net"
	"strings"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/door"
	"codis/router/resp/resptest"
)

// newDiscoveryRouter starts a router with cluster-mode and Sentinel ports.
func newDiscoveryRouter(t *testing.T) (r *Router, cluster, sentinel string) {
	t.Helper()
	listen := func() net.Listener {
		return resptest.Listen(t, "tcp", "127.0.0.1:0")
	}
	cfg := Config{NodeID: "n1", ClusterListener: listen(), SentinelListener: listen()}
	r = newRouter(t, cfg, newState(t, resptest.StartRedis(t).Addr))
	cluster, sentinel = cfg.ClusterListener.Addr().String(), cfg.SentinelListener.Addr().String()
	waitInflight(t, r, 0)
	return r, cluster, sentinel
}

// TestDiscoveryNeedsItsOwnPort checks that only the dedicated ports emulate a cluster or a Sentinel (COMMANDS D1).
func TestDiscoveryNeedsItsOwnPort(t *testing.T) {
	t.Parallel()
	r, cluster, sentinel := newDiscoveryRouter(t)
	r.SetNodes([]door.Node{{ID: "n1", Addr: r.Addr(), ClusterAddr: cluster, SentinelAddr: sentinel}})
	plain, inCluster, sentinelClient := dialWire(t, r), dialAddr(t, cluster), dialAddr(t, sentinel)
	for _, line := range []string{"CLUSTER SLOTS", "CLUSTER MYID", "ASKING", "SENTINEL MASTERS"} {
		if got := plain.do(strings.Fields(line)...); got[0] != '-' {
			t.Errorf("%s at the port for all clients: %q", line, got)
		}
	}
	host, port, _ := net.SplitHostPort(r.Addr())
	sentinelClient.wantReply("*2\r\n"+bulk(host)+bulk(port), "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "any")
	for _, c := range []struct {
		w          *wire
		line, want string
	}{
		{inCluster, "CLUSTER SLOTS", ":16383\r\n"}, {inCluster, "CLUSTER SHARDS", "endpoint"}, {inCluster, "CLUSTER NODES", "myself,master - 0 0 1 connected 0-16383\n"},
		{inCluster, "CLUSTER INFO", "cluster_state:ok"}, {inCluster, "CLUSTER KEYSLOT foo", ":12182\r\n"}, {inCluster, "INFO", "redis_mode:cluster"},
		{inCluster, "CLUSTER MEET a 1", "-ERR"}, {inCluster, "SELECT 1", "-ERR"}, {inCluster, "SET k v", "+OK"}, {inCluster, "CLUSTER", "-ERR wrong number"},
		{sentinelClient, "SENTINEL MASTERS", "mymaster"}, {sentinelClient, "SENTINEL", "-ERR"}, {sentinelClient, "SENTINEL NONSENSE x", "-ERR"}, {sentinelClient, "GET k", "-ERR this is the Sentinel port"},
		{sentinelClient, "PING", "+PONG"}, {sentinelClient, "HELLO 3", "sentinel"},
	} {
		if got := c.w.do(strings.Fields(c.line)...); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q in it", c.line, got, c.want)
		}
	}
	r.SetNodes(nil)
	sentinelClient.wantReply("_\r\n", "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "any")
	if got := inCluster.do("CLUSTER", "SLOTS"); !strings.HasPrefix(got, "-CLUSTERDOWN") {
		t.Errorf("without nodes: %q", got)
	}
}

// TestNodeChangeRedirectsOnce checks that each connection gets one MOVED per change, and that a pipeline is redirected as a whole
// (COMMANDS D4).
func TestNodeChangeRedirectsOnce(t *testing.T) {
	t.Parallel()
	r, cluster, sentinel := newDiscoveryRouter(t)
	self := door.Node{ID: "n1", Addr: r.Addr(), ClusterAddr: cluster, SentinelAddr: sentinel}
	other := door.Node{ID: "n2", Addr: "127.0.0.1:2", ClusterAddr: "127.0.0.1:12"}
	r.SetNodes([]door.Node{self, other})
	one, two, plain := dialAddr(t, cluster), dialAddr(t, cluster), dialWire(t, r)
	one.wantReply("+OK\r\n", "SET", "foo", "0")
	two.wantReply("$1\r\n0\r\n", "GET", "foo")
	r.SetNodes([]door.Node{self})
	plain.wantReply("$1\r\n0\r\n", "GET", "foo")
	one.wantReply("+PONG\r\n", "PING")
	moved := "-MOVED 12182 " + cluster + "\r\n"
	for _, want := range []string{moved + moved + moved, "+OK\r\n+OK\r\n$1\r\n2\r\n"} {
		one.send("SET foo 1\r\nSET foo 2\r\nGET foo\r\n")
		if got := one.read() + one.read() + one.read(); got != want {
			t.Errorf("a pipeline: got %q, want %q", got, want)
		}
	}
	two.wantReply("+OK\r\n", "MULTI")
	two.wantReply(moved, "GET", "foo")
	two.wantReply(abortedText, "EXEC")
	two.wantReply("$1\r\n2\r\n", "GET", "foo")
	r.SetNodes([]door.Node{other}) // this node is about to stop
	one.wantReply("-MOVED 12182 "+other.ClusterAddr+"\r\n", "GET", "foo")
}

// TestSentinelAnnouncesSwitch checks that subscribers get +switch-master with the master name that they queried (COMMANDS D6).
func TestSentinelAnnouncesSwitch(t *testing.T) {
	t.Parallel()
	r, _, sentinel := newDiscoveryRouter(t)
	r.SetNodes([]door.Node{{ID: "n1", Addr: "127.0.0.1:1"}})
	dialAddr(t, sentinel).do("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "orders")
	by, all, none := dialAddr(t, sentinel), dialAddr(t, sentinel), dialAddr(t, sentinel)
	by.wantReply("*3\r\n"+bulk("subscribe")+bulk("+switch-master")+":1\r\n", "SUBSCRIBE", "+switch-master")
	all.wantReply("*3\r\n"+bulk("psubscribe")+bulk("*")+":1\r\n", "PSUBSCRIBE", "*")
	none.do("SUBSCRIBE", "+sdown")
	r.SetNodes([]door.Node{{ID: "n2", Addr: "127.0.0.1:2"}})
	text := bulk("+switch-master") + bulk("orders 127.0.0.1 1 127.0.0.1 2")
	by.wantNext("*3\r\n" + bulk("message") + text)
	all.wantNext("*4\r\n" + bulk("pmessage") + bulk("*") + text)
	none.wantNoReply()
	by.wantReply("*3\r\n"+bulk("unsubscribe")+bulk("+switch-master")+":0\r\n", "UNSUBSCRIBE")
}

// TestSentinelDelaysDeparture checks rule D8 for both queries and subscribers, and that pinning a host redirects no cluster-mode client.
func TestSentinelDelaysDeparture(t *testing.T) {
	t.Parallel()
	r, cluster, sentinel := newDiscoveryRouter(t)
	stays, leaves := door.Node{ID: "n1", Addr: "127.0.0.1:1", ClusterAddr: cluster}, door.Node{ID: "n2", Addr: "127.0.0.1:2", Hosts: "127.0.0.1"}
	query, subscriber := dialAddr(t, sentinel), dialAddr(t, sentinel)
	for i, learn := range []func() string{subscriber.read, func() string { return query.do("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "m") }} {
		r.SetNodes([]door.Node{stays, leaves})
		query.wantReply("*2\r\n"+bulk("127.0.0.1")+bulk("2"), "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "m")
		if i == 0 {
			waitInflight(t, r, 0)
			subscriber.do("SUBSCRIBE", "+switch-master")
		}
		start := time.Now()
		r.SetNodes([]door.Node{stays})
		if got := learn(); !strings.HasSuffix(got, "1\r\n") || time.Since(start) < switchDelay {
			t.Errorf("got %q after %v", got, time.Since(start))
		}
	}
	inCluster := dialAddr(t, cluster)
	inCluster.wantReply("+OK\r\n", "SET", "k", "v")
	stays.Hosts = "127.0.0.1"
	r.SetNodes([]door.Node{stays})
	inCluster.wantReply("+OK\r\n", "SET", "k", "v")
}

func TestFirstNodeAfterOutagePinsNoHosts(t *testing.T) {
	t.Parallel()
	for want, members := range map[string]map[string]topology.Node{
		"127.0.0.1": {"n1": {}, "n2": {}, "n3": {Site: "west"}},
		"":          {"n1": {}, "n2": {}, "n3": {}},
	} {
		r := newRouter(t, Config{NodeID: "n1"}, &topology.State{Nodes: members})
		r.SetNodes([]door.Node{{ID: "n1", Addr: r.Addr()}})
		dialWire(t, r).do("PING")
		if got := r.ownHosts(t.Context()); got != want {
			t.Errorf("members %v: got %q, want %q", members, got, want)
		}
	}
}
