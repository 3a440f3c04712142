package proxy_test

import (
	"bytes"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

var memoryScale = flag.Int("memory-scale", 1, "multiplies the sizes in TestMemoryCap; 8 gives a node 2 GiB")

// far is a key that belongs to a different group than the key "a".
var far = resptest.Keys(1, "k", func(slot int) bool { return slot == 0 })[0]

// TestMemoryCap runs each workload against a node under ulimit -d. Another client must see no error, and the peak RSS must
// stay within twice the budget plus the idle footprint.
func TestMemoryCap(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	k := *memoryScale
	limit := max(k*32, 64) << 20
	value := func(n int) string { return strings.Repeat("v", n) }
	for _, tt := range []struct {
		name  string
		limit int // node-memory-limit
		run   func(n *cappedNode)
	}{
		{"stalled subscribers", 0, func(n *cappedNode) {
			var last net.Conn
			for range min(k*25, 150) {
				last = n.send(encode("SUBSCRIBE", "c"))
				n.read(last)
			}
			count := 1400
			publisher := n.send(bytes.Repeat(encode("PUBLISH", "c", value(10_000)), count))
			n.skip(publisher, count*len(":1\r\n"))
			n.skip(last, count*len(encode("message", "c", value(10_000))))
			if strings.Contains(n.Log(n.t), "client closed") {
				n.t.Error("subscribers were closed, so they don't share the messages")
			}
		}},
		{"concurrent SETs", 0, func(n *cappedNode) {
			request := encode("SET", "a", value(k*300<<17))
			resptest.WaitFor(n.t, "a SET to succeed", func() bool { // retry, because the event loops may evict all of these clients at the same time
				return slices.Contains(n.all(6, request, "+OK", "-OOM", "-ERR group", "closed"), "+OK")
			})
		}},
		{"value near the budget", 0, func(n *cappedNode) {
			n.all(1, encode("SET", "a", value(k*500<<17), "EX", "1000"), "+OK")
			n.all(1, encode("GET", "a"), "$")
			n.all(3, encode("GET", "a"), "$", "-ERR the command was executed", "closed")
		}},
		{"amplified replies", limit, func(n *cappedNode) {
			n.all(1, encode("MSET", "a", value(k<<17), far, value(k<<17)), "+OK")
			n.all(1, encode(append([]string{"MGET"}, slices.Repeat([]string{"a"}, 900)...)...), "-ERR the command was executed")
			n.all(1, encode(append([]string{"MGET"}, slices.Repeat([]string{"a", far}, 300)...)...), "-ERR the command was executed")
			for range 20 {
				n.send(bytes.Repeat(encode("MGET", "a", far), 200))
			}
			n.WaitLog(n.t, "client closed")
		}},
		{"KEYS", limit, func(n *cappedNode) {
			for _, s := range n.servers {
				for batch := range k * 25 { // one long script would fail the health checks
					s.Do(n.t, "EVAL", "for i = 1, 10000 do redis.call('SET', 'key:' .. ARGV[1] * 10000 + i, '') end", "0", strconv.Itoa(batch))
				}
			}
			n.all(12, encode("KEYS", "*"), "*", "-OOM")
			n.all(1, encode("SCAN", "0", "COUNT", "100000000"), "*2")
		}},
		{"retained state", limit, func(n *cappedNode) {
			n.all(30, encode("CLIENT", "SETNAME", value(k*3<<20)), "+OK", "-OOM", "closed")
			n.all(8, encode("ECHO", value(k*9<<20)), "$", "-OOM", "closed")
			transaction := slices.Concat(encode("MULTI"), bytes.Repeat(encode("SET", "a", value(k*20_000)), 400), encode("EXEC"), encode("QUIT"))
			var wg sync.WaitGroup
			for range 8 {
				conn := n.dial()
				wg.Go(func() {
					_, _ = conn.Write(transaction) // some of these clients are evicted
					_, _ = io.Copy(io.Discard, conn)
				})
			}
			wg.Wait()
		}},
		{"many arguments", 0, func(n *cappedNode) {
			names := make([]string, k*120_000)
			for i := range names {
				names[i] = strconv.Itoa(i)
			}
			for _, command := range []string{"MGET", "DEL", "SUBSCRIBE", "PUBSUB NUMSUB", "SCRIPT EXISTS"} {
				n.all(3, encode(append(strings.Fields(command), names...)...), "*", ":", "-OOM", "-ERR PUBSUB:", "closed")
			}
		}},
	} {
		withinBound := func(t *testing.T) bool {
			n := startCapped(t, max(k*256, 384)<<20, tt.limit)
			budget, idle := tt.limit, n.peakRSS()
			if budget == 0 {
				budget = k * 64 << 20
			}
			defer n.watchBystander()()
			tt.run(n)
			peak := n.peakRSS()
			t.Logf("budget %d MB, idle %d MB, peak RSS %d MB", budget>>20, idle>>20, peak>>20)
			return peak <= idle+2*budget
		}
		t.Run(tt.name, func(t *testing.T) {
			// A starved garbage collector can overshoot once, whereas unaccounted memory shows in every run.
			for range 3 {
				if withinBound(t) {
					return
				}
			}
			t.Error("the peak is above twice the budget plus the idle footprint in three runs")
		})
	}
}

type cappedNode struct {
	*nodetest.Process
	t       *testing.T
	servers []*resptest.Server
}

func startCapped(t *testing.T, rlimit, setting int) *cappedNode {
	n := &cappedNode{t: t, Process: nodetest.NewProcess(t, nodetest.Binary(t), "n1", "--loops", "2")}
	n.Wrapper = []string{"sh", "-c", fmt.Sprintf(`ulimit -d %d && exec "$0" "$@"`, rlimit>>10)}
	n.Start(t)
	n.WaitReady(t)
	nodetest.RelaxTimeouts(t, n.Addr)
	nodetest.Do(t, n.Addr, "CODIS.CONFIG", "SET", "backend-timeout", "1m")
	nodetest.Do(t, n.Addr, "CODIS.CONFIG", "SET", "backend-dial-timeout", "1m")
	for i := range 2 {
		n.servers = append(n.servers, resptest.StartRedis(t, "--lua-time-limit", "600000"))
		nodetest.Do(t, n.Addr, "CODIS.GROUP", "ADD", strconv.Itoa(i+1), n.servers[i].Addr)
	}
	nodetest.Do(t, n.Addr, "CODIS.ASSIGN", "AUTO")
	nodetest.Do(t, n.Addr, "CODIS.CONFIG", "SET", "node-memory-limit", strconv.Itoa(setting))
	return n
}

func encode(args ...string) []byte { return resp.AppendCommandStrings(nil, args...) }

func (n *cappedNode) dial() net.Conn {
	conn, err := net.Dial("tcp", n.Addr)
	nodetest.Must(n.t, err)
	n.t.Cleanup(func() { conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(2 * nodetest.Timeout))
	return conn
}

func (n *cappedNode) send(request []byte) net.Conn {
	conn := n.dial()
	if _, err := conn.Write(request); err != nil {
		n.t.Fatal(err)
	}
	return conn
}

func (n *cappedNode) skip(conn net.Conn, size int) {
	if _, err := io.CopyN(io.Discard, conn, int64(size)); err != nil {
		n.t.Fatal(err)
	}
}

// read reads a reply and returns its first line, or "closed".
func (n *cappedNode) read(conn net.Conn) (first string) {
	var skipper resp.ReplySkipper
	for buf := make([]byte, 64<<10); ; {
		size, err := conn.Read(buf)
		if os.IsTimeout(err) {
			return err.Error()
		} else if err != nil {
			return "closed"
		}
		if first == "" {
			first, _, _ = strings.Cut(string(buf[:size]), "\r")
		}
		if _, done, err := skipper.Skip(buf[:size]); err != nil {
			return err.Error()
		} else if done {
			return first
		}
	}
}

// all sends a request from several clients concurrently. Each reply must start with one of the prefixes.
func (n *cappedNode) all(clients int, request []byte, prefixes ...string) []string {
	replies := make([]string, clients)
	var wg sync.WaitGroup
	for i := range replies {
		conn := n.dial()
		wg.Go(func() {
			_, _ = conn.Write(request) // read reports a failure
			replies[i] = n.read(conn)
			if !slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(replies[i], p) }) {
				n.t.Errorf("%.40q: got %q, want one of %q", request, replies[i], prefixes)
			}
		})
	}
	wg.Wait()
	n.t.Logf("%.24q: %.8q, peak %d MB", request, replies, n.peakRSS()>>20)
	return replies
}

// watchBystander runs unrelated clients that write to both groups through both event loops, until stop is called.
func (n *cappedNode) watchBystander() (stop func()) {
	done := make(chan struct{})
	var wg sync.WaitGroup
	for range 2 {
		conn := n.dial()
		wg.Go(func() {
			for {
				_ = conn.SetDeadline(time.Now().Add(2 * nodetest.Timeout))
				_, _ = conn.Write(encode("MSET", "{a}small", "1", "{"+far+"}small", "1"))
				if got := n.read(conn); got != "+OK" {
					n.t.Errorf("another client got %q", got)
					return
				}
				select {
				case <-done:
					return
				case <-time.After(5 * time.Millisecond):
				}
			}
		})
	}
	return func() { close(done); wg.Wait() }
}

func (n *cappedNode) peakRSS() (size int) {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.PID()))
	_, line, _ := strings.Cut(string(status), "VmHWM:")
	if _, err := fmt.Sscan(line, &size); err != nil {
		n.t.Fatalf("the node has died: %v", err)
	}
	return size << 10
}
