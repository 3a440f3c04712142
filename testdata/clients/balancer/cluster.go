package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"

	"codis/admin/demo/child"
	"codis/admin/docs"
	"codis/testdata/chaos/wire"
	"codis/testdata/lab"
)

const (
	// These hash tags are in the lower and the upper half of the slots.
	tagOfGroup1, tagOfGroup2 = "{group1}", "{g2}"
	// otherChecks names the links for HAProxy's health checks of n2 and n3.
	otherChecks = "checks"
)

// cluster has three nodes behind HAProxy. Group 1 has no replica, so that its master can stall without a failover.
type cluster struct {
	lab   *lab.Lab
	net   *wire.Net
	nodes []*lab.Node
	// servers holds the master of group 1, and the master and replica of group 2.
	servers []*lab.Redis
	// firstPID is the process ID of n1.
	firstPID atomic.Int64
	// addr is HAProxy's address.
	addr string
}

func newCluster(l *lab.Lab) *cluster {
	c := &cluster{lab: l}
	c.net = wire.New(func() map[int]string { return map[int]string{int(c.firstPID.Load()): "n1"} })
	return c
}

// link returns an address that forwards to addr, and on which faults can be injected.
func (c *cluster) link(name, addr string) (string, error) {
	port, err := lab.FreePort()
	if err != nil {
		return "", err
	}
	return lab.Address(port), c.net.Proxy(name, lab.Address(port), addr)
}

func (c *cluster) start(ctx context.Context, codis string) error {
	var servers, nodes [3]string
	for i := range 3 {
		name := fmt.Sprint("s", i+1)
		s, err := c.lab.StartRedis(ctx, lab.RedisSpec{Name: name, Path: "redis-server"})
		if err != nil {
			return err
		}
		if servers[i], err = c.link(name, s.Addr); err != nil {
			return err
		}
		n, err := c.lab.StartNode(ctx, lab.NodeSpec{ID: fmt.Sprint("n", i+1), Path: codis, Join: nodes[0], AdvertisePeer: c.link,
			More: []string{"--proxy-protocol-from", "127.0.0.1"}})
		if err != nil {
			return err
		}
		c.servers, c.nodes, nodes[i] = append(c.servers, s), append(c.nodes, n), n.Addr
		c.firstPID.Store(int64(c.nodes[0].PID()))
	}
	if err := lab.Form(ctx, nodes[:], lab.Groups(servers[:1], servers[1:])); err != nil {
		return err
	}
	return await(ctx, recoveryTimeout, func() error {
		groups, err := lab.Do(ctx, nodes[0], recoveryTimeout, "CODIS.GROUPS")
		if err == nil && !strings.HasPrefix(lab.Fields(groups.Array[1])["failover"], "yes") {
			err = fmt.Errorf("group 2 cannot fail over: %v", lab.Fields(groups.Array[1]))
		}
		return err
	})
}

// startHAProxy starts HAProxy with the configuration from the manual, on this cluster's addresses.
func (c *cluster) startHAProxy(ctx context.Context, without string) error {
	pages := docs.Pages()
	_, text, _ := strings.Cut(pages[slices.IndexFunc(pages, func(p docs.Page) bool { return p.Name == "balancer" })].Text, "```haproxy\n")
	text, _, _ = strings.Cut(text, "```")
	port, err := lab.FreePort()
	if err != nil {
		return err
	}
	c.addr = lab.Address(port)
	changes := map[string]string{"10.0.0.9:6379": c.addr, without: ""}
	for i, n := range c.nodes {
		check := n.HTTP
		if i > 0 {
			if check, err = c.link(otherChecks, n.HTTP); err != nil {
				return err
			}
		}
		_, port, _ := net.SplitHostPort(check)
		changes[fmt.Sprintf("10.0.0.%d:19000 port 39000", i+1)] = n.Addr + " port " + port
	}
	for old, replacement := range changes {
		if !strings.Contains(text, old) {
			return fmt.Errorf("the manual's HAProxy configuration lacks %q", old)
		}
		text = strings.Replace(text, old, replacement, 1)
	}
	file := filepath.Join(c.lab.Dir, "haproxy.cfg")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		return err
	}
	_, err = c.lab.Launch(ctx, c.addr, child.Spec{Name: "haproxy", Path: "haproxy", Args: []string{"-db", "-n", "400", "-f", file}})
	return err
}

// awaitHAProxy waits until HAProxy has logged all texts.
func (c *cluster) awaitHAProxy(ctx context.Context, texts ...string) error {
	return await(ctx, recoveryTimeout, func() error {
		log, err := os.ReadFile(c.lab.LogPath("haproxy"))
		if slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(string(log), text) }) {
			return fmt.Errorf("HAProxy has not logged %q", texts)
		}
		return err
	})
}

// checkClientAddress checks that the nodes know a client by its own address.
func (c *cluster) checkClientAddress(ctx context.Context) error {
	conn, err := net.Dial("tcp", c.addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := lab.PingOn(conn); err != nil {
		return err
	}
	list, err := lab.Do(ctx, c.addr, recoveryTimeout, "CLIENT", "LIST")
	if err == nil && !strings.Contains(list.Text(), fmt.Sprintf(" addr=%s ", conn.LocalAddr())) {
		err = fmt.Errorf("CLIENT LIST lacks %s", conn.LocalAddr())
	}
	return err
}
