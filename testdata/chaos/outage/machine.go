package outage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"codis/admin"
	"codis/admin/demo"
	"codis/admin/fleet/supervisor"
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

// listMembers updates --join in the configuration of every machine.
func (m *managed) listMembers() {
	for _, n := range m.nodes {
		n.SetMembers(m.addrs())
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

// killServers checks each process's working directory, because a pid file may be stale.
func killServers(n *lab.Node) error {
	root, err := filepath.EvalSymlinks(supervisor.Root(n.Dir))
	if errors.Is(err, os.ErrNotExist) {
		return nil // the node has never run a server
	}
	files, _ := filepath.Glob(filepath.Join(root, "*", "redis.pid"))
	for _, file := range files {
		text, _ := os.ReadFile(file)
		pid, _ := strconv.Atoi(strings.TrimSpace(string(text)))
		if cwd, _ := os.Readlink(fmt.Sprintf("/proc/%d/cwd", pid)); cwd == filepath.Dir(file) {
			_ = syscall.Kill(pid, syscall.SIGKILL) // it may have just exited
		}
	}
	return err
}

// stopServers shuts down a machine's servers until supervisor.Resume or the node's next start.
func stopServers(ctx context.Context, n *lab.Node) error {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	_, err := supervisor.Stop(ctx, n.Dir)
	return err
}

func powerOff(ctx context.Context, nodes ...*lab.Node) error {
	return each(nodes, func(n *lab.Node) error {
		n.Kill()
		if err := killServers(n); err != nil {
			return err
		}
		return stopServers(ctx, n) // for a server that was just starting
	})
}

func powerOn(ctx context.Context, nodes ...*lab.Node) error {
	return each(nodes, func(n *lab.Node) error { return n.Start(ctx) })
}

func powerCycle(ctx context.Context, nodes ...*lab.Node) error {
	if err := powerOff(ctx, nodes...); err != nil {
		return err
	}
	sleep(ctx, downTime)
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
