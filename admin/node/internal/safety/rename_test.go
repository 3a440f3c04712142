package safety_test

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

func TestRenameSurvivesAKillHalfway(t *testing.T) {
	resptest.Long(t)
	resptest.Needs(t, 6, 2)
	t.Parallel()
	for _, victim := range []string{"node", "source", "destination"} {
		t.Run(victim, func(t *testing.T) {
			t.Parallel()
			source, destination := nodetest.Replicated(t, 1), nodetest.Replicated(t, 1)
			nodes := []*nodetest.Process{nodetest.StartProcess(t, "n1")}
			nodes[0].WaitReady(t)
			for _, id := range []string{"n2", "n3"} {
				nodes = append(nodes, nodetest.StartProcess(t, id, "--join", nodes[0].Addr))
				nodes[len(nodes)-1].WaitReady(t)
			}
			addr := nodes[0].Addr
			nodetest.Form(t, nodetest.AddrsOfProcesses(nodes), nodetest.AddrsOf(source), nodetest.AddrsOf(destination))
			nodetest.Do(t, addr, "CODIS.CONFIG", "SET", "backend-timeout", "1m")
			from := resptest.Keys(1, "session:", func(slot int) bool { return slot == 0 })[0]
			to := resptest.Keys(1, "session:", func(slot int) bool { return slot == topology.SlotCount-1 })[0]
			nodetest.Retry(t, addr, "SET", from, "v", "EX", "1000")
			nodetest.WaitFor(t, "both groups to be ready for a failover", func() error {
				if groups := nodetest.Flat(nodetest.Do(t, addr, "CODIS.GROUPS")); strings.Count(groups, "failover yes") < 2 {
					return fmt.Errorf("%s", groups)
				}
				return nil
			})
			awaitKey := func(s *resptest.Server, pattern string) {
				client := s.Client(t)
				resptest.WaitFor(t, "a reserved key", func() bool { return len(resptest.Do(t, client, "KEYS", pattern).Array) > 0 })
			}

			// The rename stops after parking its value.
			source[0].Do(t, "CLIENT", "PAUSE", "600000", "WRITE")
			conn := resptest.Dial(t, "tcp", nodes[2].Addr)
			_, err := conn.Write(resp.AppendCommandStrings(nil, "RENAME", from, to))
			nodetest.Must(t, err)
			awaitKey(destination[1], "*renames")
			destination[0].Do(t, "CLIENT", "PAUSE", "600000", "WRITE")
			source[0].Do(t, "CLIENT", "UNPAUSE")
			awaitKey(source[1], "*renames:*")
			switch victim {
			case "node":
				nodes[2].Kill()
				resptest.WaitFor(t, "its connections to close", func() bool { return !strings.Contains(destination[0].Do(t, "CLIENT", "LIST"), "name=codis:n3@") })
				destination[0].Do(t, "CLIENT", "UNPAUSE")
			case "source":
				source[0].Kill()
				source = source[1:]
				destination[0].Do(t, "CLIENT", "UNPAUSE")
			case "destination":
				destination[0].Kill()
				destination = destination[1:]
			}
			nodetest.WaitFor(t, "the rename to be settled", func() error {
				if r, err := nodetest.Try(t, addr, "DBSIZE"); err != nil || r.Int != 1 {
					return fmt.Errorf("%d keys, %v", r.Int, err)
				}
				return nil
			})
			values := nodetest.Retry(t, addr, "MGET", from, to).Strings()
			if got := strings.Join(values, ""); got != "v" || nodetest.Retry(t, addr, "TTL", []string{from, to}[slices.Index(values, "v")]).Int < 500 {
				t.Errorf("got the values %q, want one with a TTL", values)
			}
			if keys := append(resptest.Do(t, source[0].Client(t), "KEYS", "*renames*").Strings(), resptest.Do(t, destination[0].Client(t), "KEYS", "*renames*").Strings()...); len(keys) > 0 {
				t.Errorf("got the reserved keys %q", keys)
			}
		})
	}
}

func TestRenamesOutlastMigrationAndSwitchover(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	one, other := nodetest.AddrsOf(nodetest.Replicated(t, 2)), nodetest.AddrsOf(nodetest.Replicated(t, 1))
	c := nodetest.NewCluster(t, 2, one, other)
	addr := c.Addr(0)
	nodetest.RelaxTimeouts(t, addr)
	nodetest.WaitText(t, addr, "CODIS.GROUPS", "failover yes")
	nodetest.Do(t, addr, "CODIS.CONFIG", "SET", "durability-replicas", "1", "durability-timeout", "1m")
	nodetest.Do(t, addr, "ACL", "SETUSER", "app", "on", ">pw", "~session:*", "+rename", "+hincrby")
	const clients = 4
	var done atomic.Bool
	var all sync.WaitGroup
	stop := func() { done.Store(true); all.Wait() }
	defer stop()
	for n := range clients {
		client := nodetest.Connect(t, resp.ClientOptions{Addr: c.Addr(n % 2), User: "app", Password: "pw", Timeout: nodetest.Timeout})
		if _, err := client.Do(t.Context(), "RENAME", "session:1", "other:2"); err == nil || !strings.Contains(err.Error(), "NOPERM") {
			t.Errorf("got %v, want NOPERM", err)
		}
		all.Go(func() {
			for i := 1; !done.Load(); i++ {
				from, to := fmt.Sprint("session:", i*clients+n), fmt.Sprint("session:", (i+1)*clients+n)
				replies, err := client.Pipeline(t.Context(), []string{"HINCRBY", from, "logins", "1"}, []string{"RENAME", from, to})
				if err != nil || replies[0].Int != int64(i) || replies[1].Text() != "OK" {
					t.Errorf("login %d: got %v, %v", i, replies, err)
					return
				}
			}
		})
	}
	nodetest.WaitDone(t, addr, nodetest.Do(t, addr, "CODIS.MIGRATE", "0", "255", "2").Int)
	nodetest.Promote(t, addr, one[1])
	nodetest.WaitDone(t, addr, nodetest.Do(t, addr, "CODIS.MIGRATE", "768", "1023", "1").Int)
	stop()
	if keys, found := nodetest.Do(t, addr, "DBSIZE").Int, nodetest.Flat(nodetest.Do(t, addr, "CODIS.FSCK")); keys != clients || strings.Trim(found, "[] ") != "" {
		t.Errorf("got %d keys, want %d; fsck reports %s", keys, clients, found)
	}
}
