package outage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"codis/admin/demo"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/testdata/chaos/driver"
	"codis/testdata/lab"
)

const requestTimeout = 10 * time.Second

// cluster is the system under test.
type cluster struct {
	plan      plan
	lab       *lab.Lab
	log       *log.Logger
	began     time.Time
	nodes     []*lab.Node
	groups    []*group
	exchanges []*exchange
	// epoch is the epoch of the last history entry before the outage.
	epoch int64
	// ledgers holds every data set of the run. The slice does not change once the clients have started.
	ledgers  []*dataSet
	operator operator
	kept     keptCopies

	mu     sync.Mutex           // also guards the addresses of the nodes
	alerts map[string]time.Time // when each "severity code text" was last seen
}

func (c *cluster) start(ctx context.Context, o driver.Options) error {
	for i, p := range c.plan.groups {
		c.groups = append(c.groups, &group{id: i + 1, plan: p, cluster: c})
	}
	if err := each(c.groups, func(g *group) error { return g.start(ctx, o) }); err != nil {
		return err
	}
	for range nodeCount {
		if err := c.addNode(ctx, lab.NodeSpec{Path: o.Codis}); err != nil {
			return err
		}
	}
	if err := c.form(ctx); err != nil || !c.plan.fault.movesData() {
		return err
	}
	return c.prepareExchanges(ctx, o)
}

// addNode starts the next node. The first one bootstraps the cluster.
func (c *cluster) addNode(ctx context.Context, spec lab.NodeSpec) error {
	spec.ID, spec.More = fmt.Sprint("n", len(c.nodes)+1), append(spec.More, "--loops", "1")
	if len(c.nodes) > 0 {
		spec.Join = c.nodes[0].Addr
	}
	n, err := c.lab.StartNode(ctx, spec)
	if err == nil {
		c.nodes = append(c.nodes, n)
	}
	return err
}

// form creates the groups and gives each a ledger in one of its slots.
func (c *cluster) form(ctx context.Context) error {
	var groups []demo.Group
	for _, g := range c.groups {
		groups = append(groups, demo.Group{ID: g.id, Servers: g.addrs()})
	}
	if err := lab.Form(ctx, c.addrs(), groups); err != nil {
		return err
	}
	for name, value := range map[string]string{"failover-interval": "0", "durability-replicas": strconv.Itoa(c.plan.durability)} {
		if _, err := c.send(ctx, "CODIS.CONFIG", "SET", name, value); err != nil {
			return err
		}
	}
	slots, err := c.send(ctx, "CODIS.SLOTS")
	for _, row := range slots.Array { // start end phase group ...
		g := c.groups[row.Array[3].Int-1]
		g.ledger = &dataSet{prefix: "ledger{" + resptest.Tag(int(row.Array[0].Int)) + "}", oneKey: g.plan.oneKey}
		c.ledgers = append(c.ledgers, g.ledger)
	}
	return err
}

func (c *cluster) addrs() (addrs []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, n := range c.nodes {
		addrs = append(addrs, n.Addr)
	}
	return addrs
}

func (c *cluster) servers() (all []*server) {
	for _, g := range c.groups {
		all = append(all, g.servers...)
	}
	return all
}

func (c *cluster) leader(ctx context.Context) (*lab.Node, error) {
	for _, n := range c.nodes {
		if info, err := do(ctx, n.Addr, "CODIS.INFO"); err == nil && resp.ParseInfo(info.Text())["codis_role"] == "leader" {
			return n, nil
		}
	}
	return nil, errors.New("the cluster has no leader")
}

// send sends a command to each node in turn until one executes it.
func (c *cluster) send(ctx context.Context, command ...string) (reply resp.Reply, err error) {
	for _, addr := range c.addrs() {
		if reply, err = do(ctx, addr, command...); err == nil {
			break
		}
	}
	return reply, err
}

// query is like send, but decodes the command's JSON reply into v.
func (c *cluster) query(ctx context.Context, v any, command ...string) error {
	reply, err := c.send(ctx, append([]string{"CODIS.JSON"}, command...)...)
	if err != nil {
		return err
	}
	return json.Unmarshal(reply.Str, v)
}

// watchAlerts records the alerts of all nodes until ctx is cancelled.
func (c *cluster) watchAlerts(ctx context.Context) {
	for i := 0; lab.Sleep(ctx, 200*time.Millisecond); i++ {
		info, _ := do(ctx, c.addrs()[i%len(c.nodes)], "CODIS.INFO") // a node that is down has no alerts
		for name, alert := range resp.ParseInfo(info.Text()) {
			if !strings.HasPrefix(name, "codis_warning_") {
				continue
			}
			c.mu.Lock()
			_, known := c.alerts[alert]
			c.alerts[alert] = time.Now()
			c.mu.Unlock()
			if !known {
				c.log.Print("alert: ", alert)
			}
		}
	}
}

// alertsSince returns the alerts that were active at any time after t.
func (c *cluster) alertsSince(t time.Time) (alerts []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for alert, seen := range c.alerts {
		if seen.After(t) {
			alerts = append(alerts, alert)
		}
	}
	slices.Sort(alerts)
	return alerts
}

// history returns CODIS.HISTORY, oldest entry first.
func (c *cluster) history(ctx context.Context) (entries []entry, err error) {
	reply, err := c.send(ctx, "CODIS.HISTORY", "200", "DETAILS")
	for _, row := range slices.Backward(reply.Array) { // epoch at who what
		entries = append(entries, entry{epoch: row.Array[0].Int, at: time.UnixMilli(row.Array[1].Int), text: row.Array[3].Text()})
	}
	return entries, err
}

func (c *cluster) logHistory(ctx context.Context) {
	entries, err := c.history(ctx)
	if err != nil {
		c.log.Print("history: ", err)
	}
	for _, e := range entries {
		c.log.Printf("history: %d %s %s", e.epoch, e.at.Format("15:04:05.000"), e.text)
	}
}

func do(ctx context.Context, addr string, command ...string) (resp.Reply, error) {
	return lab.Do(ctx, addr, requestTimeout, command...)
}
