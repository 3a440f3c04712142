package outage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"codis/admin"
	"codis/admin/demo"
	"codis/testdata/lab"
)

// downTime is how long a reboot takes. It is long enough for a failover.
const downTime = 6 * time.Second

// host returns the IP address of machine i.
func host(i int) string { return fmt.Sprint("127.0.0.", 11+i) }

// executable returns the path of redis-server on machine i.
func (m *managed) executable(i int) string {
	return filepath.Join(m.lab.Dir, fmt.Sprint("bin-n", i+1), "redis-server")
}

// install makes program the executable of a machine. Running servers are not affected.
func (m *managed) install(i int, program string) error {
	path, err := exec.LookPath(program)
	if err != nil {
		return err
	}
	if path, err = filepath.Abs(path); err != nil {
		return err
	}
	link := m.executable(i)
	return errors.Join(os.MkdirAll(filepath.Dir(link), 0o700), os.Symlink(path, link+".new"), os.Rename(link+".new", link))
}

// listMembers lists all nodes in --join on every machine, as a production configuration does. A node that has lost its Raft state
// then rejoins the cluster.
func (m *managed) listMembers() {
	for _, n := range m.nodes {
		n.SetFlag("--bootstrap-expect", "3")
		n.SetFlag("--join", strings.Join(m.addrs(), ","))
	}
}

// setHost changes the IP address of a machine that is down.
func (m *managed) setHost(n *lab.Node, host string) {
	m.log.Printf("%s moves from %s to %s", n.ID, n.Host, host)
	m.mu.Lock()
	n.SetHost(host)
	m.mu.Unlock()
	m.listMembers()
}

// nodeID returns the ID by which the cluster knows a running node.
func nodeID(ctx context.Context, n *lab.Node) (string, error) {
	var info struct {
		ID string `json:"node_id"`
	}
	err := demo.Query(ctx, n.Addr, &info, "CODIS.INFO")
	return info.ID, err
}

// placement lists the machines that run one group.
type placement struct {
	master   *lab.Node
	replicas []*lab.Node
}

// placementNear returns the placement of a group that has a server on n, or else of another group.
func (m *managed) placementNear(ctx context.Context, n *lab.Node) (placement, error) {
	var f admin.Fleet
	if err := m.query(ctx, &f, "CODIS.SERVERS"); err != nil {
		return placement{}, err
	}
	groups, chosen := map[admin.GroupID]placement{}, admin.GroupID(1)
	for _, machine := range f.Machines {
		for _, s := range machine.Servers {
			at := slices.IndexFunc(m.nodes, func(n *lab.Node) bool { return strings.HasPrefix(s.Addr, n.Host+":") })
			if at < 0 || s.Role == "" {
				continue
			}
			p := groups[s.Group]
			if s.Role == "master" {
				p.master = m.nodes[at]
			} else {
				p.replicas = append(p.replicas, m.nodes[at])
			}
			if groups[s.Group] = p; m.nodes[at] == n {
				chosen = s.Group
			}
		}
	}
	p := groups[chosen]
	if p.master == nil || len(p.replicas) == 0 {
		return p, fmt.Errorf("group %d lacks a master or a replica", chosen)
	}
	return p, nil
}

func powerOn(ctx context.Context, nodes ...*lab.Node) error {
	return each(nodes, func(n *lab.Node) error { return n.Start(ctx) })
}

func powerCycle(ctx context.Context, nodes ...*lab.Node) error {
	if err := lab.PowerOff(nodes...); err != nil {
		return err
	}
	lab.Sleep(ctx, downTime)
	return powerOn(ctx, nodes...)
}

// resetNode prepares a stopped node for joining again. A release without codis node reset
// tells the operator to delete the directory.
func (m *managed) resetNode(ctx context.Context, n *lab.Node) error {
	help, err := n.Command(ctx, "node", "--help")
	if err != nil {
		return err
	}
	if !strings.Contains(help, " reset ") {
		m.log.Printf("deleting the directory of %s", n.ID)
		return os.RemoveAll(n.Dir)
	}
	out, err := n.Command(ctx, "node", "reset", "--dir", n.Dir, "--yes")
	m.log.Printf("codis node reset on %s: %s", n.ID, out)
	return err
}
