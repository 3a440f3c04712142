package demo

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"codis/admin/demo/child"
	"codis/admin/fleet/supervisor"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// start starts all processes and forms the cluster.
func (d *demo) start(ctx context.Context) error {
	if err := d.checkServerPorts(ctx); err != nil {
		return err
	}
	for _, g := range d.layout.Groups {
		for _, addr := range g.Servers {
			if err := d.startExternal(ctx, addr); err != nil {
				return err
			}
		}
	}
	var nodes []string
	for i, n := range d.layout.Nodes {
		nodes = append(nodes, n.Addr)
		if err := d.startNode(ctx, i); err != nil {
			return err
		}
	}
	if err := WaitVoters(ctx, nodes[:d.Nodes]); err != nil {
		return err
	}
	if served, err := slotsServed(ctx, nodes[0]); err != nil || served < topology.SlotCount {
		if err := d.form(ctx, nodes[0]); err != nil {
			return err
		}
	}
	return WaitServed(ctx, nodes)
}

// checkServerPorts checks that the servers' ports are free, after stopping any servers left by an earlier run whose janitor was
// killed.
func (d *demo) checkServerPorts(ctx context.Context) error {
	if !d.layout.managed() {
		return nil
	}
	for _, n := range d.layout.Nodes {
		dir := filepath.Join(d.Dir, n.ID)
		if _, err := os.Stat(supervisor.Root(dir)); err != nil {
			continue
		}
		if _, err := supervisor.Stop(ctx, dir); err != nil {
			return err
		}
	}
	for port := d.layout.ServerPort; port < d.layout.ServerPort+d.servers(); port++ {
		if !d.ports.take(port) {
			return portInUse(port, d.Dir)
		}
		d.ports.release(loopback(port))
	}
	return nil
}

// form creates the groups and assigns the slots.
func (d *demo) form(ctx context.Context, node string) error {
	if !d.layout.managed() {
		return Form(ctx, node, d.layout.Groups)
	}
	if err := Scale(ctx, node, d.Shape); err != nil || !d.Standby {
		return err
	}
	return addStandby(ctx, node)
}

func (d *demo) startNode(ctx context.Context, i int) error {
	n := d.layout.Nodes[i]
	args := []string{"start", "--id", n.ID, "--dir", filepath.Join(d.Dir, n.ID),
		"--addr", n.Addr, "--peer-addr", n.PeerAddr, "--http-addr", n.HTTPAddr}
	if d.layout.managed() {
		args = append(args, "--servers", strconv.Itoa(d.capacity()), "--server-port", strconv.Itoa(d.layout.ServerPort), "--redis-server", d.RedisServer)
	}
	if n.Site != "" {
		args = append(args, "--site", n.Site)
	}
	if i > 0 {
		args = append(args, "--join", d.layout.Nodes[0].Addr)
	}
	d.ports.release(n.Addr, n.PeerAddr, n.HTTPAddr)
	return d.launch(ctx, n.Addr, child.Spec{Name: "node " + n.ID, Path: d.Codis, Args: args})
}

// launch starts a process and waits until it responds at addr.
func (d *demo) launch(ctx context.Context, addr string, s child.Spec) error {
	s.Log = filepath.Join(d.logDir(), strings.ReplaceAll(s.Name, " ", "-")+".log")
	s.Env = append(environment(), s.Env...)
	s.OnEnd = d.onExit
	p, err := d.children.Start(s)
	if err != nil {
		return err
	}
	return poll(ctx, p.Name()+" to respond", func(ctx context.Context) error {
		select {
		case <-p.Done():
			return final(fmt.Errorf("%s did not start", p.Name()))
		default:
		}
		return send(ctx, addr, "PING")
	})
}

// environment returns this process's environment without the variables that would configure the nodes.
func environment() []string {
	return slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "CODIS_") })
}

// send runs one command on a new connection.
func send(ctx context.Context, addr string, args ...string) error {
	c, err := resp.Dial(ctx, resp.ClientOptions{Addr: addr})
	if err != nil {
		return err
	}
	defer c.Close()
	_, err = c.Do(ctx, args...)
	return err
}
