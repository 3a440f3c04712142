package load_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestRepliesReachTheirOwnClients restarts backends and nodes under load. Every value contains its key, so a client that receives
// another client's reply detects it.
func TestRepliesReachTheirOwnClients(t *testing.T) {
	resptest.Deadlines(t)
	t.Parallel()
	servers := []*resptest.Server{resptest.StartRedis(t), resptest.StartRedis(t)}
	c := nodetest.NewCluster(t, 3, []string{servers[0].Addr}, []string{servers[1].Addr})
	addrs := c.Addrs()
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	var succeeded atomic.Int64
	for id := range 12 {
		wg.Go(func() {
			w := worker{id: id, addrs: addrs, random: rand.New(rand.NewPCG(uint64(id), 1)), succeeded: &succeeded}
			for ctx.Err() == nil {
				if err := w.session(ctx); err != nil {
					t.Errorf("worker %d: %v", id, err)
					return
				}
			}
		})
	}
	// awaitProgress ensures that each fault happens under load. The threshold is low, because requests stall while a server is
	// down.
	awaitProgress := func() {
		t.Helper()
		begin := succeeded.Load()
		nodetest.WaitFor(t, "progress of the load", func() error {
			if n := succeeded.Load() - begin; n < 200 && !t.Failed() {
				return fmt.Errorf("%d replies", n)
			}
			return nil
		})
	}
	awaitProgress()
	for round := range 3 {
		server := servers[round%2]
		server.Kill()
		awaitProgress()
		server.Restart(t)
		awaitProgress()
		c.Stop(round)
		awaitProgress()
		c.Start(round)
		awaitProgress()
	}
	cancel()
	wg.Wait()
	t.Logf("%d replies", succeeded.Load())
	for _, addr := range addrs {
		nodetest.Do(t, addr, "SET", "the end", "is fine")
	}
}

// worker is a client that reconnects whenever its connection fails.
type worker struct {
	id     int
	addrs  []string
	random *rand.Rand
	sent   int
	// succeeded counts the successful replies of all workers.
	succeeded *atomic.Int64
}

// session sends pipelines on one connection until it fails. It returns an error only for an incorrect reply.
func (w *worker) session(ctx context.Context) error {
	client, err := resp.Dial(ctx, resp.ClientOptions{Addr: w.addrs[w.random.IntN(len(w.addrs))], DialTimeout: time.Second, Timeout: time.Second})
	if err != nil {
		return pause(ctx)
	}
	defer client.Close()
	for ctx.Err() == nil {
		var cmds [][]string
		var keys []string
		for range 1 + w.random.IntN(20) {
			w.sent++
			key := fmt.Sprintf("w%d:%d", w.id, w.random.IntN(500))
			keys = append(keys, key, key, key)
			cmds = append(cmds, []string{"SET", key, fmt.Sprintf("%s=%d", key, w.sent)}, []string{"GET", key}, []string{"ECHO", key + "=echo"})
		}
		replies, err := client.Pipeline(ctx, cmds...)
		if err != nil {
			return pause(ctx) // a node was stopped
		}
		for i, r := range replies {
			if err := check(cmds[i][0], keys[i], r); err != nil {
				return err
			}
			if r.Err() == nil {
				w.succeeded.Add(1)
			}
		}
	}
	return nil
}

// check returns an error if r cannot be the reply to the command.
func check(command, key string, r resp.Reply) error {
	switch {
	case r.Kind == resp.KindError:
		return nil // a backend is down
	case command == "SET" && r.Text() == "OK":
		return nil
	case command == "GET" && (r.IsNil() || strings.HasPrefix(r.Text(), key+"=")): // nil after a backend's restart
		return nil
	case command == "ECHO" && r.Text() == key+"=echo":
		return nil
	}
	return fmt.Errorf("%s %s returned %q", command, key, r.Text())
}

// pause keeps workers from spinning while a node is down.
func pause(ctx context.Context) error {
	select {
	case <-ctx.Done():
	case <-time.After(10 * time.Millisecond):
	}
	return nil
}

func TestLargeValue(t *testing.T) {
	resptest.Deadlines(t)
	server := resptest.StartRedis(t)
	c := nodetest.NewCluster(t, 1, []string{server.Addr})
	value := bytes.Repeat([]byte("0123456789abcdef"), 64<<20/16)
	ctx := nodetest.Within(t, nodetest.Timeout)
	client := nodetest.Connect(t, resp.ClientOptions{Addr: c.Addr(0), Timeout: nodetest.Timeout})
	if _, err := client.DoBytes(ctx, []byte("SET"), []byte("big"), value); err != nil {
		t.Fatal(err)
	}
	got, err := client.DoBytes(ctx, []byte("GET"), []byte("big"))
	nodetest.Must(t, err)
	if !bytes.Equal(got.Str, value) {
		t.Errorf("got %d bytes, want the %d that were set", len(got.Str), len(value))
	}
}

func TestHugePipeline(t *testing.T) {
	resptest.Deadlines(t)
	one, two := resptest.StartRedis(t), resptest.StartRedis(t)
	c := nodetest.NewCluster(t, 1, []string{one.Addr}, []string{two.Addr})
	const n = 100_000
	var request, want []byte
	for i := range n / 2 {
		key := fmt.Sprintf("key:%d", i)
		request = resp.AppendCommandStrings(request, "SET", key, key)
		request = resp.AppendCommandStrings(request, "GET", key)
		want = resp.AppendBulkString(resp.AppendSimple(want, "OK"), key)
	}
	conn, err := net.Dial("tcp", c.Addr(0))
	nodetest.Must(t, err)
	defer conn.Close()
	nodetest.Must(t, conn.SetDeadline(time.Now().Add(nodetest.Timeout)))
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { // a single write, concurrent with reading the replies
		if _, err := conn.Write(request); err != nil {
			t.Errorf("write: %v", err)
		}
	})
	got := make([]byte, len(want))
	if _, err := io.ReadFull(conn, got); err != nil {
		t.Fatalf("read: %v", err)
	}
	if !bytes.Equal(got, want) {
		t.Error("the replies are not the ones to these commands in this order")
	}
}

func TestTenThousandConnections(t *testing.T) {
	resptest.Deadlines(t)
	const connections = 10_000
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil || limit.Max < connections+1000 {
		resptest.Unavailable(t, "only %d open files are allowed (%v)", limit.Max, err)
	}
	// Run the node as a separate process, because holding both ends would need twice as many descriptors.
	server := resptest.StartRedis(t)
	p := nodetest.StartProcess(t, "n1")
	p.WaitReady(t)
	nodetest.Retry(t, p.Addr, "CODIS.CONFIG", "SET", "maxclients", "12000")
	nodetest.Do(t, p.Addr, "CODIS.GROUP", "ADD", "1", server.Addr)
	nodetest.Do(t, p.Addr, "CODIS.ASSIGN", "AUTO")
	ctx := nodetest.Within(t, 2*nodetest.Timeout)
	clients := make([]*resp.Client, 0, connections)
	defer func() {
		for _, c := range clients {
			c.Close()
		}
	}()
	for i := range connections {
		c, err := resp.Dial(ctx, resp.ClientOptions{Addr: p.Addr, Timeout: nodetest.Timeout})
		if err != nil {
			t.Fatalf("connection %d: %v", i+1, err)
		}
		clients = append(clients, c)
	}
	for i, c := range clients {
		key := fmt.Sprintf("key:%d", i)
		if _, err := c.Do(ctx, "SET", key, key); err != nil {
			t.Fatalf("connection %d: %v", i+1, err)
		}
	}
	for i, c := range clients {
		if r, err := c.Do(ctx, "GET", fmt.Sprintf("key:%d", i)); err != nil || r.Text() != fmt.Sprintf("key:%d", i) {
			t.Fatalf("connection %d: got %q, %v", i+1, r.Text(), err)
		}
	}
}
