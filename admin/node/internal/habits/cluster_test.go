// Package habits_test runs the multi-key requests of ordinary applications against a cluster and a plain server.
package habits_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

const (
	// calls is the number of calls of each habit, and firstCalls the number in a smoke test.
	calls      = 5000
	firstCalls = 10
	// records is the number of records of 1 KB that fill about half of three groups with maxMemory each.
	records   = 12_000
	maxMemory = "14mb"
)

// cluster has the default rule settings. Requests go to a follower.
type cluster struct {
	*nodetest.Cluster
	t           *testing.T
	addr        string
	servers     []*resptest.Server
	node, plain *resp.Client
}

func newCluster(t *testing.T, groups int, memory string) *cluster {
	resptest.Long(t)
	resptest.Needs(t, 7, 0)
	c := &cluster{t: t}
	var addrs [][]string
	for i := range groups {
		c.servers = append(c.servers, resptest.StartRedis(t, "--maxmemory", memory))
		addrs = append(addrs, []string{c.servers[i].Addr})
	}
	c.Cluster = nodetest.NewCluster(t, 2, addrs...)
	c.addr = c.Addr(1)
	nodetest.RelaxTimeouts(t, c.addr)
	c.node, c.plain = nodetest.DialNode(t, c.addr), nodetest.DialNode(t, resptest.StartRedis(t).Addr)
	nodetest.MustDo(t, c.node, "CLIENT", "SETNAME", "shop")
	return c
}

// expand returns the commands of some calls of a habit. Semicolons separate its commands, # is the number of the call, and @ another number.
func expand(habit string, from, to int) (commands [][]string) {
	for i := from; i < to; i++ {
		for line := range strings.SplitSeq(strings.ReplaceAll(strings.ReplaceAll(habit, "#", fmt.Sprint(i)), "@", fmt.Sprint(i+calls)), "; ") {
			commands = append(commands, strings.Fields(line))
		}
	}
	return commands
}

func (c *cluster) send(client *resp.Client, commands [][]string) (replies []resp.Reply) {
	c.t.Helper()
	for part := range slices.Chunk(commands, 500) {
		some, err := client.Pipeline(c.t.Context(), part...)
		nodetest.Must(c.t, err)
		replies = append(replies, some...)
	}
	return replies
}

// compare runs calls of a habit, and fails unless all replies equal the plain server's.
func (c *cluster) compare(habit string, from, to int) {
	c.t.Helper()
	commands := expand(habit, from, to)
	got, want := c.send(c.node, commands), c.send(c.plain, commands)
	for i := range commands {
		if got[i].Err() != nil || nodetest.Flat(got[i]) != nodetest.Flat(want[i]) {
			c.t.Fatalf("%.200s: command %d, %.40q: got %s, want %s", habit, i, commands[i], nodetest.Flat(got[i]), nodetest.Flat(want[i]))
		}
	}
}

// refusal runs calls of a habit only on the cluster, and returns the last error.
func (c *cluster) refusal(habit string, from, to int) (text string) {
	for _, reply := range c.send(c.node, expand(habit, from, to)) {
		if reply.Err() != nil {
			text = reply.Err().Error()
		}
	}
	return text
}

// fill writes the records user:ID, and waits until the leader has probed their size.
func (c *cluster) fill() *cluster {
	c.compare("HSET user:# name "+strings.Repeat("u", 1000), 0, records)
	resptest.WaitFor(c.t, "the probes", func() bool {
		var keys int64
		for _, h := range c.Nodes[0].Prober().Snapshot() {
			keys += h.Keys
		}
		return keys >= records
	})
	return c
}

func (c *cluster) state() *topology.State { return c.Nodes[0].Store().State() }

func (c *cluster) count(kind topology.RuleKind) int {
	return len(slices.DeleteFunc(slices.Clone(c.state().Rules), func(r topology.Rule) bool { return r.Kind != kind }))
}

func (c *cluster) awaitJobs() {
	resptest.WaitFor(c.t, "the rule jobs", func() bool { return c.state().RuleJobs() == nil })
}

// awaitHealthy waits until no problem concerns cross-slot requests.
func (c *cluster) awaitHealthy() {
	c.t.Helper()
	nodetest.WaitFor(c.t, "the problem to clear", func() error {
		var o admin.Overview
		nodetest.Must(c.t, json.Unmarshal(nodetest.Do(c.t, c.addr, "CODIS.JSON", "CODIS.INFO").Str, &o))
		for _, w := range o.Warnings {
			if w.Code == "cross-slot" || w.Code == "script-keys" {
				return fmt.Errorf("%s", w.Text)
			}
		}
		return nil
	})
}

// awaitDegraded waits for a problem that names the client, and returns the commands that it offers.
func (c *cluster) awaitDegraded(code string, parts ...string) (remedies [][]string) {
	c.t.Helper()
	var w admin.Warning
	resptest.WaitFor(c.t, "the problem to degrade the health", func() bool {
		w = nodetest.AwaitWarning(c.t, c.addr, code, append(parts, "calls itself shop")...)
		return w.Level == "degraded"
	})
	c.t.Log(w.Text)
	for _, a := range w.Remedy.Alternatives {
		remedies = append(remedies, a.Commands...)
	}
	return remedies
}

func (c *cluster) apply(command []string) {
	c.t.Helper()
	nodetest.WaitDone(c.t, c.addr, nodetest.Do(c.t, c.addr, command...).Int)
}

func (c *cluster) wantBalanced() {
	c.t.Helper()
	c.awaitJobs()
	for _, field := range []string{"keys", "used_memory_dataset"} {
		var fullest, sum float64
		for _, s := range c.servers {
			var n float64
			_, text, _ := strings.Cut(strings.Replace(s.Do(c.t, "INFO"), "db0:keys=", "keys:", 1), "\n"+field+":")
			_, err := fmt.Sscanf(text, "%f", &n)
			nodetest.Must(c.t, err)
			fullest, sum = max(fullest, n), sum+n
		}
		ratio := fullest * float64(len(c.servers)) / sum
		if c.t.Logf("%s: the fullest group has %.2f times the average of %.0f", field, ratio, sum/float64(len(c.servers))); ratio > 1.25 {
			c.t.Error("the groups are unbalanced")
		}
	}
}
