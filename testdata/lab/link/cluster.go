package link

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"codis/admin"
	"codis/admin/demo"
	"codis/testdata/lab"
)

// ServersPerNode is the value of --servers in a Cluster.
const ServersPerNode = 5

// serverPorts leaves spare ports, because a removed server's port is not reused immediately.
const serverPorts = 3 * ServersPerNode

// Site is three nodes that run managed servers.
type Site struct {
	Name  string
	Nodes []*lab.Node
}

// Cluster is a cluster with two sites, for the chaos scenario and the benchmarks.
type Cluster struct{ Primary, Standby Site }

// ClusterSpec describes a Cluster.
type ClusterSpec struct {
	Codis, RedisServer string
	// Groups is the number of groups, each with one local replica.
	Groups int
	// Link connects the sites. If it is nil, processes connect directly.
	Link *Link
}

// StartCluster starts the sites east and west. West has joined, but is not the standby yet. The caller must run a demo.Janitor.
func StartCluster(ctx context.Context, l *lab.Lab, spec ClusterSpec) (*Cluster, error) {
	c, join := &Cluster{Site{Name: "east"}, Site{Name: "west"}}, ""
	for _, site := range []*Site{&c.Primary, &c.Standby} {
		for i := range 3 {
			port, err := lab.FreeRange(3 + serverPorts)
			if err != nil {
				return nil, err
			}
			n, err := l.NewNode(lab.NodeSpec{ID: fmt.Sprint(site.Name, i+1), Path: spec.Codis, Port: port, Join: join, More: []string{"--site", site.Name, "--loops", "1",
				"--secret", "the secret of both sites", "--servers", strconv.Itoa(ServersPerNode), "--server-port", strconv.Itoa(port + 3), "--redis-server", spec.RedisServer}})
			if err == nil && spec.Link != nil {
				err = spec.Link.AddNode(site.Name, n, serverPorts)
			}
			if err == nil {
				err = n.Start(ctx)
			}
			if err != nil {
				return nil, err
			}
			site.Nodes = append(site.Nodes, n)
			if join = c.Primary.Nodes[0].Addr; spec.Link != nil {
				join = Advertised(join)
			}
		}
	}
	if err := demo.WaitVoters(ctx, c.Primary.Addrs()); err != nil {
		return nil, err
	}
	return c, demo.Scale(ctx, c.Primary.Nodes[0].Addr, demo.Shape{Nodes: 6, Groups: spec.Groups, Replicas: 1})
}

// Addrs returns the client addresses of the site's nodes, which bypass the link.
func (s Site) Addrs() (addrs []string) {
	for _, n := range s.Nodes {
		addrs = append(addrs, n.Addr)
	}
	return addrs
}

// HasPort reports whether a port belongs to one of the site's nodes or servers.
func (s Site) HasPort(port int) bool {
	return slices.ContainsFunc(s.Nodes, func(n *lab.Node) bool { return port >= n.Port && port < n.Port+3+serverPorts })
}

// Swap records that the standby was promoted.
func (c *Cluster) Swap() { c.Primary, c.Standby = c.Standby, c.Primary }

// Redundant returns an error unless the primary site has all voters and masters and its local replicas, and no job is running.
func (c *Cluster) Redundant(ctx context.Context) error {
	var (
		sites admin.Sites
		fleet admin.Fleet
		jobs  []admin.Job
	)
	for command, v := range map[string]any{"CODIS.SITES": &sites, "CODIS.SERVERS": &fleet, "CODIS.JOBS": &jobs} {
		if err := demo.Query(ctx, c.Primary.Nodes[0].Addr, v, command); err != nil {
			return err
		}
	}
	for _, j := range jobs {
		if j.EndedAt == nil {
			return fmt.Errorf("job %d is %s: %s", j.ID, j.State, j.Reason)
		}
	}
	switch {
	case !sites.Live || sites.Sites[0].Name != c.Primary.Name || sites.Sites[0].Voters != 3 || len(sites.Moving)+len(sites.Blocked) > 0:
		return fmt.Errorf("site %s is not the primary site with three voters: %q", c.Primary.Name, slices.Concat(sites.Moving, sites.Blocked))
	case !fleet.Settled:
		return fmt.Errorf("the servers have not settled: %q", slices.Concat(fleet.Activity, fleet.Blocked))
	}
	return nil
}

// Protected is like Redundant, but also requires a complete standby site with one connected replica per group.
func (c *Cluster) Protected(ctx context.Context) error {
	if err := c.Redundant(ctx); err != nil {
		return err
	}
	site, err := c.Standby.Status(ctx, c.Primary.Nodes[0])
	switch {
	case err != nil:
		return err
	case site.Role != "standby" || site.NodesUp == nil || *site.NodesUp != 3 || !site.CanTakeOver:
		return fmt.Errorf("site %s has the role %s, %d nodes and the former nodes %q: %q", site.Name, site.Role, site.Nodes, site.Former, site.Why)
	}
	for _, g := range site.Groups {
		if !g.Connected || *g.LagSeconds > 3 {
			return fmt.Errorf("the standby's replica of group %d is disconnected or lags (%.1f s)", g.Group, *g.LagSeconds)
		}
	}
	return nil
}

// Status returns the site's row of CODIS.SITES, as a node reports it.
func (s Site) Status(ctx context.Context, from *lab.Node) (admin.Site, error) {
	var all admin.Sites
	if err := demo.Query(ctx, from.Addr, &all, "CODIS.SITES"); err != nil {
		return admin.Site{}, err
	}
	for _, site := range all.Sites {
		if site.Name == s.Name {
			return site, nil
		}
	}
	return admin.Site{}, fmt.Errorf("node %s does not list site %s", from.ID, s.Name)
}
