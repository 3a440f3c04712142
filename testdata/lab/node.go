package lab

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"codis/admin/demo"
	"codis/admin/demo/child"
	"codis/admin/fleet/supervisor"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/testdata/lab/launch"
)

// NodeSpec describes how to start a node.
type NodeSpec struct {
	ID string
	// GeneratedID omits --id, so that ID names only the directory and the log.
	GeneratedID bool
	// Path is the path of the codis executable.
	Path string
	// Host is a loopback address. The default is 127.0.0.1.
	Host string
	// Port is the first of three consecutive ports: client, peer and HTTP. By default, free ones are chosen.
	Port int
	// AdvertisePeer, if not nil, maps the node's peer listen address to the address that it advertises.
	AdvertisePeer func(id, addr string) (string, error)
	// Join is the client address of a member. If it is empty, the node bootstraps a cluster.
	Join string
	// More holds additional command-line arguments.
	More []string
}

// Node is a codis process that can be killed and restarted. Changes to its fields apply from the next start.
type Node struct {
	*child.Process
	ID, Path string
	// Addr, PeerAddr and HTTP are the client, peer and HTTP addresses.
	Addr, PeerAddr, HTTP string
	// Host and Port are the parts of Addr.
	Host string
	Port int
	// Dir is the data directory.
	Dir string
	// Flags holds all options except the directory and the addresses.
	Flags []string
	// Wrapper is a command that is prepended to the command line, and must exec the rest of it.
	Wrapper []string
	// Env replaces the environment if it is not nil.
	Env []string

	lab *Lab
	// root is the root directory of the node's mount namespace, if it has its own.
	root string
}

// NewNode prepares a node without starting it.
func (l *Lab) NewNode(s NodeSpec) (n *Node, err error) {
	if s.Port == 0 {
		if s.Port, err = FreeRange(3); err != nil {
			return nil, err
		}
	}
	n = &Node{ID: s.ID, Path: s.Path, Port: s.Port, Dir: filepath.Join(l.Dir, "node-"+s.ID), Flags: slices.Clone(s.More), lab: l}
	n.SetHost(cmp.Or(s.Host, "127.0.0.1"))
	if !s.GeneratedID {
		n.SetFlag("--id", s.ID)
	}
	if s.Join != "" {
		n.SetFlag("--join", s.Join)
	}
	if s.AdvertisePeer != nil {
		var addr string
		addr, err = s.AdvertisePeer(s.ID, n.PeerAddr)
		n.SetFlag("--advertise-peer-addr", addr)
	}
	return n, err
}

// StartNode starts a node and waits until it replies to PING.
func (l *Lab) StartNode(ctx context.Context, s NodeSpec) (*Node, error) {
	n, err := l.NewNode(s)
	if err != nil {
		return nil, err
	}
	return n, n.Start(ctx)
}

// StartCluster starts count nodes, whose IDs are s.ID followed by a number, and forms a cluster with the given groups.
func (l *Lab) StartCluster(ctx context.Context, s NodeSpec, count int, groups []demo.Group) (nodes []*Node, err error) {
	var addrs []string
	for prefix := s.ID; len(nodes) < count; s.Join = addrs[0] {
		s.ID = fmt.Sprint(prefix, len(nodes)+1)
		n, err := l.StartNode(ctx, s)
		if err != nil {
			return nil, err
		}
		nodes, addrs = append(nodes, n), append(addrs, n.Addr)
	}
	return nodes, Form(ctx, addrs, groups)
}

// SetHost changes the IP address on which the node listens.
func (n *Node) SetHost(host string) {
	addr := func(i int) string { return net.JoinHostPort(host, strconv.Itoa(n.Port+i)) }
	n.Host, n.Addr, n.PeerAddr, n.HTTP = host, addr(0), addr(1), addr(2)
}

// Flag returns the value of an option in Flags, which must be present.
func (n *Node) Flag(name string) string { return n.Flags[slices.Index(n.Flags, name)+1] }

// SetFlag adds an option to Flags, or changes its value.
func (n *Node) SetFlag(name, value string) {
	n.DeleteFlag(name)
	n.Flags = append(n.Flags, name, value)
}

// DeleteFlag removes an option and its value from Flags.
func (n *Node) DeleteFlag(name string) {
	if i := slices.Index(n.Flags, name); i >= 0 {
		n.Flags = slices.Delete(n.Flags, i, i+2)
	}
}

// Args returns the arguments of the codis executable.
func (n *Node) Args() []string {
	return append([]string{"start", "--dir", n.Dir, "--addr", n.Addr, "--peer-addr", n.PeerAddr, "--http-addr", n.HTTP}, n.Flags...)
}

// Launch starts or restarts the process without waiting for it.
func (n *Node) Launch() (err error) {
	command := slices.Concat(n.Wrapper, []string{n.Path}, n.Args())
	n.Process, err = n.lab.Start(child.Spec{Name: "node " + n.ID, Path: command[0], Args: command[1:], Env: n.Env})
	return err
}

// Start starts or restarts the process and waits until it replies to PING.
func (n *Node) Start(ctx context.Context) error {
	if err := n.Launch(); err != nil {
		return err
	}
	return launch.WaitUntil(ctx, n.Process, func() error { return Ping(n.Addr) })
}

// Command runs the node's executable with the given arguments and returns its combined output.
func (n *Node) Command(ctx context.Context, args ...string) (string, error) {
	out, err := exec.CommandContext(ctx, n.Path, args...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("codis %s: %w: %s", strings.Join(args, " "), err, out)
	}
	return string(out), err
}

// KillServers kills the node's managed servers. It checks each process's working directory, because a pid file may be stale.
func (n *Node) KillServers() {
	files, _ := filepath.Glob(filepath.Join(supervisor.Root(n.Files()), "*", "redis.pid"))
	for _, file := range files {
		text, _ := os.ReadFile(file)
		pid, _ := strconv.Atoi(strings.TrimSpace(string(text)))
		cwd, _ := os.Stat(fmt.Sprintf("/proc/%d/cwd", pid))
		if dir, _ := os.Stat(filepath.Dir(file)); os.SameFile(cwd, dir) {
			_ = syscall.Kill(pid, syscall.SIGKILL)  // it may have just exited
			_ = syscall.Kill(-pid, syscall.SIGKILL) // its child, if it is rewriting its AOF
		}
	}
}

// StopServers shuts down the managed servers in a node's directory, until supervisor.Resume or the node's next start.
func StopServers(dir string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if _, err := supervisor.Stop(ctx, dir); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// PowerOff kills all the nodes, and then their managed servers.
func PowerOff(nodes ...*Node) (err error) {
	for _, n := range nodes {
		n.Kill()
	}
	for _, n := range nodes {
		n.KillServers()
	}
	for _, n := range nodes { // waits for the killed servers, and stops any that were just starting
		err = errors.Join(err, StopServers(n.Files()))
	}
	return err
}

// Form creates the groups, assigns all slots, and waits until every node serves them. It retries while a newly bootstrapped node
// rejects changes because it does not know its cluster ID yet.
func Form(ctx context.Context, nodes []string, groups []demo.Group) error {
	ctx, cancel := context.WithTimeout(ctx, launch.Timeout)
	defer cancel()
	for {
		err := demo.Form(ctx, nodes[0], groups)
		if err == nil {
			return errors.Join(demo.WaitVoters(ctx, nodes), demo.WaitServed(ctx, nodes))
		}
		if refusal, ok := errors.AsType[*resp.ServerError](err); !ok || refusal.Code != string(topology.CodeBadArg) || !Sleep(ctx, 50*time.Millisecond) {
			return err
		}
	}
}

// Groups numbers groups from 1. Each is a list of server addresses, with the master first.
func Groups(servers ...[]string) (groups []demo.Group) {
	for i, addrs := range servers {
		groups = append(groups, demo.Group{ID: i + 1, Servers: addrs})
	}
	return groups
}
