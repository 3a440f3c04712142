package main

import (
	"context"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"codis/admin/demo"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/testdata/lab"
)

// bench holds the processes of one run: nodes, two groups, and a spare server as the target of the plain MIGRATE loop.
type bench struct {
	options
	lab     *lab.Lab
	nodes   []string
	running []*lab.Node   // the nodes' processes
	masters [2]*lab.Redis // of groups 1 and 2
	spare   *lab.Redis
	// at is the index of the master that currently has the keys.
	at int
	// open connects a client of the live traffic.
	open func(ctx context.Context, id int) (client, error)
}

func (b *bench) start(ctx context.Context) (err error) {
	if b.codis == "" {
		if b.codis, err = b.lab.BuildCodis(ctx); err != nil {
			return err
		}
	}
	if b.spare, err = b.lab.StartRedis(ctx, lab.RedisSpec{Name: "beside", Path: b.redisServer}); err != nil {
		return err
	}
	var groups []demo.Group
	for i := range b.masters {
		g := demo.Group{ID: i + 1}
		for j := range 1 + b.replicas {
			s, err := b.lab.StartRedis(ctx, lab.RedisSpec{Name: fmt.Sprintf("group %d server %d", i+1, j+1), Path: b.redisServer, More: []string{"--enable-debug-command", "local"}})
			if err != nil {
				return err
			}
			if j == 0 {
				b.masters[i] = s
			}
			g.Servers = append(g.Servers, s.Addr)
		}
		groups = append(groups, g)
	}
	spec := lab.NodeSpec{ID: "n", Path: b.codis, More: []string{"--loops", strconv.Itoa(b.loops)}}
	if b.running, err = b.lab.StartCluster(ctx, spec, b.options.nodes, groups); err != nil {
		return err
	}
	for _, n := range b.running {
		b.nodes = append(b.nodes, n.Addr)
	}
	_, err = b.move(ctx, 0) // assign all slots to group 1 while there are no keys
	return err
}

// query sends one command to a server or node.
func query(ctx context.Context, addr string, cmd ...string) (resp.Reply, error) {
	return lab.Do(ctx, addr, 5*time.Minute, cmd...)
}

// key returns the name of key i.
func key(i int) string { return fmt.Sprintf("key:%09d", i) }

// expiry is the TTL of keys that have one. It is longer than any run.
const expiry = 24 * time.Hour

// set returns the command that writes key i. Keys with a TTL are spread evenly.
func (b *bench) set(i int, value string) []string {
	cmd := []string{"SET", key(i), value}
	if math.Floor(float64(i+1)*b.ttl) > math.Floor(float64(i)*b.ttl) {
		cmd = append(cmd, "PX", strconv.FormatInt(expiry.Milliseconds()+int64(i), 10))
	}
	return cmd
}

func (b *bench) fill(ctx context.Context) error {
	if err := b.write(ctx, b.nodes[0]); err != nil {
		return err
	}
	return b.complete(ctx)
}

// write writes all keys to addr.
func (b *bench) write(ctx context.Context, addr string) error {
	c, err := resp.Dial(ctx, resp.ClientOptions{Addr: addr, Timeout: time.Minute})
	if err != nil {
		return err
	}
	defer c.Close()
	var cmds [][]string
	for i := range b.keys {
		value := strings.Repeat(strconv.Itoa(i)+":", b.size)[:b.size]
		if cmds = append(cmds, b.set(i, value)); len(cmds) < 1000 && i < b.keys-1 {
			continue
		}
		replies, err := c.Pipeline(ctx, cmds...)
		if err != nil {
			return err
		}
		for _, r := range replies {
			if err := r.Err(); err != nil {
				return err
			}
		}
		cmds = cmds[:0]
	}
	return nil
}

// complete checks that one master has all keys and TTLs, and that the other is empty.
func (b *bench) complete(ctx context.Context) error {
	for i, want := range map[int]int64{b.at: int64(b.keys), 1 - b.at: 0} {
		n, err := query(ctx, b.masters[i].Addr, "DBSIZE")
		if err != nil {
			return err
		}
		// Allow two reserved keys: the group's label, and a marker from the last WAIT.
		if n.Int < want || n.Int > want+2 {
			return fmt.Errorf("group %d has %d keys, not %d", i+1, n.Int, want)
		}
	}
	r, err := query(ctx, b.masters[b.at].Addr, "INFO", "keyspace")
	if err != nil {
		return err
	}
	_, rest, _ := strings.Cut(r.Text(), "expires=")
	text, _, _ := strings.Cut(rest, ",")
	n, err := strconv.Atoi(text)
	if want := int(float64(b.keys) * b.ttl); err != nil || n < want || n > want+1 {
		return fmt.Errorf("group %d has %q keys with an expiry, not %d", b.at+1, text, want)
	}
	return nil
}

// move migrates all slots to a group in one job, and returns the duration.
func (b *bench) move(ctx context.Context, to int) (time.Duration, error) {
	took, err := b.moveSlots(ctx, 0, topology.SlotCount-1, to)
	if err == nil {
		b.at = to
	}
	return took, err
}

func (b *bench) moveSlots(ctx context.Context, first, last, to int) (time.Duration, error) {
	begin := time.Now()
	err := lab.RunJob(ctx, b.nodes[0], "CODIS.MIGRATE", strconv.Itoa(first), strconv.Itoa(last), strconv.Itoa(to+1))
	return time.Since(begin), err
}

// plainLoop copies all keys to the spare server and returns the duration. Like a simple migration tool, it calls MIGRATE with COPY
// and 200 keys at a time.
func (b *bench) plainLoop(ctx context.Context) (time.Duration, error) {
	if _, err := query(ctx, b.spare.Addr, "FLUSHALL"); err != nil {
		return 0, err
	}
	c, err := resp.Dial(ctx, resp.ClientOptions{Addr: b.masters[b.at].Addr, Timeout: time.Minute})
	if err != nil {
		return 0, err
	}
	defer c.Close()
	begin := time.Now()
	for cursor := "0"; ; {
		page, err := c.Do(ctx, "SCAN", cursor, "COUNT", "200")
		if err != nil {
			return 0, err
		}
		if keys := page.Array[1].Strings(); len(keys) > 0 {
			cmd := append([]string{"MIGRATE", "127.0.0.1", strconv.Itoa(b.spare.Port), "", "0", "60000", "COPY", "REPLACE", "KEYS"}, keys...)
			if _, err := c.Do(ctx, cmd...); err != nil {
				return 0, err
			}
		}
		if cursor = page.Array[0].Text(); cursor == "0" {
			break
		}
	}
	took := time.Since(begin)
	n, err := query(ctx, b.spare.Addr, "DBSIZE")
	if err == nil && n.Int < int64(b.keys) {
		err = fmt.Errorf("the plain loop copied %d keys", n.Int)
	}
	return took, err
}
