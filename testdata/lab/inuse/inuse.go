// Package inuse starts a cluster that has been in production for a while: three managed groups with a replica each, half full, under a
// checked write load, and without the machine that founded it. Tests use it to find the faults that a new, empty cluster hides.
package inuse

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"codis/admin/demo"
	"codis/router/resp"
	"codis/testdata/lab"
	"codis/testdata/lab/ledger"
)

const (
	// Groups is the number of groups.
	Groups = 3
	// serversPerNode leaves room to move or heal a server.
	serversPerNode = 4
	timeout        = time.Minute
)

// Options describes a cluster. Only Codis is required.
type Options struct {
	// Codis is the path of the executable.
	Codis string
	// MaxMemory is each server's maxmemory in bytes. The default is 32 MB.
	MaxMemory int64
	// Fill is the share of MaxMemory that the servers use, in percent. The default is 50, or 100 with Evict.
	Fill int64
	// Evict is a maxmemory-policy such as volatile-lru. The load's keys have no TTL, so an allkeys policy can fail Check.
	Evict string
	// Disk, if not 0, gives each node its own file system of that many bytes. It needs root or user namespaces.
	Disk int64
	// Flags are passed to every node.
	Flags []string
}

// Cluster is a running cluster in use.
type Cluster struct {
	Options
	// Nodes are n2, n3 and n4, which has replaced n1.
	Nodes []*lab.Node
	// Keys is the number of keys that were written of each kind; see Key.
	Keys int
	// Load records the background writes.
	Load ledger.Ledger

	lab      *lab.Lab
	started  []*lab.Node
	stopLoad func()
}

// Start starts a cluster in a Lab. The caller must call Close before it closes the Lab, even after an error.
func Start(ctx context.Context, l *lab.Lab, o Options) (*Cluster, error) {
	if o.MaxMemory = cmp.Or(o.MaxMemory, 32<<20); o.Evict != "" {
		o.Fill = cmp.Or(o.Fill, 100)
	}
	o.Fill = cmp.Or(o.Fill, 50)
	c := &Cluster{Options: o, lab: l, stopLoad: func() {}}
	for _, step := range []func(context.Context) error{c.form, c.fill, c.awaitProbes} {
		if err := step(ctx); err != nil {
			return c, err
		}
	}
	c.startLoad(ctx)
	return c, nil
}

// form replaces the founder before any server exists, which saves the full syncs.
func (c *Cluster) form(ctx context.Context) error {
	for range 4 {
		if _, err := c.AddNode(ctx); err != nil {
			return err
		}
	}
	founder := c.Nodes[0]
	c.Nodes = c.Nodes[1:]
	if err := c.runAll(ctx, "node transfer n2", "node remove n1"); err != nil {
		return err
	}
	if err := errors.Join(lab.PowerOff(founder), os.RemoveAll(founder.Dir)); err != nil {
		return err
	}
	if err := c.runAll(ctx,
		"config set durability-timeout 30s backend-timeout 40s backend-dial-timeout 10s", // tests share their machine
		fmt.Sprint("server config set maxmemory ", c.MaxMemory),
		"server config set maxmemory-policy "+cmp.Or(c.Evict, "noeviction"),
		fmt.Sprint("scale --replicas 1 --groups ", Groups)); err != nil {
		return err
	}
	return demo.WaitServed(ctx, c.Addrs())
}

// AddNode starts another node, and waits until it votes.
func (c *Cluster) AddNode(ctx context.Context) (*lab.Node, error) {
	port, err := lab.FreeRange(2 * serversPerNode)
	if err != nil {
		return nil, err
	}
	n, err := c.lab.NewNode(lab.NodeSpec{ID: fmt.Sprint("n", len(c.started)+1), Path: c.Codis, Join: strings.Join(c.Addrs(), ","),
		More: append([]string{"--secret", "hush", "--servers", strconv.Itoa(serversPerNode), "--server-port", strconv.Itoa(port)}, c.Flags...)})
	if err == nil && c.Disk > 0 {
		err = n.UseSmallDisk(ctx, c.Disk)
	}
	if err == nil {
		err = n.Start(ctx)
	}
	if err != nil {
		return nil, err
	}
	c.started, c.Nodes = append(c.started, n), append(c.Nodes, n)
	return n, demo.WaitVoters(ctx, c.Addrs())
}

// Addrs returns the client addresses of the nodes.
func (c *Cluster) Addrs() (addrs []string) {
	for _, n := range c.Nodes {
		addrs = append(addrs, n.Addr)
	}
	return addrs
}

// Run runs a codis command line, whose arguments are separated by spaces, and returns its output.
func (c *Cluster) Run(ctx context.Context, line string) (string, error) {
	return c.Nodes[0].Command(ctx, append(strings.Fields(line), "--addr", strings.Join(c.Addrs(), ","))...)
}

func (c *Cluster) runAll(ctx context.Context, lines ...string) error {
	for _, line := range lines {
		if _, err := c.Run(ctx, line); err != nil {
			return err
		}
	}
	return nil
}

func (c *Cluster) startLoad(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	addrs := c.Addrs()
	running.Go(func() {
		c.Load.Run(ctx, ledger.Load{Addrs: func() []string { return addrs }, Clients: len(addrs), Interval: 10 * time.Millisecond, Timeout: timeout,
			Command: func(client, i int) []string { return []string{"INCR", fmt.Sprintf("load:%d:%d", client, i%100)} }})
	})
	c.stopLoad = func() {
		cancel()
		running.Wait()
	}
}

// StopLoad stops the background load, and waits for its writes in flight.
func (c *Cluster) StopLoad() { c.stopLoad() }

// Check stops the background load, and returns an error if one of its writes was lost or repeated.
func (c *Cluster) Check(ctx context.Context) error {
	c.StopLoad()
	var failure error
	err := c.Load.Check(func(keys []string) []resp.Reply {
		reply, err := lab.Do(ctx, c.Nodes[0].Addr, timeout, append([]string{"MGET"}, keys...)...)
		if failure = err; err != nil {
			return make([]resp.Reply, len(keys))
		}
		return reply.Array
	})
	return cmp.Or(failure, err)
}

// Close stops the load, the nodes and their servers.
func (c *Cluster) Close() error {
	c.StopLoad()
	return lab.PowerOff(c.started...)
}
