package lab

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"codis/admin/demo"
	"codis/admin/demo/child"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// Node is a codis node that can be killed and restarted with the same ports and directory.
type Node struct {
	*child.Process
	ID string
	// Addr, PeerAddr and HTTP are the client, peer and HTTP addresses.
	Addr, PeerAddr, HTTP string
	// Host and Port are the parts of Addr.
	Host string
	Port int
	// Dir is the data directory.
	Dir string

	lab  *Lab
	spec NodeSpec
	// advertisePeer is the result of NodeSpec.AdvertisePeer.
	advertisePeer string
	// members is the address list passed to SetMembers.
	members []string
}

// NodeSpec describes how to start a node.
type NodeSpec struct {
	ID string
	// GeneratedID omits --id, so that ID names only the directory and the log.
	GeneratedID bool
	// Path is the path of the codis executable.
	Path string
	// Host is a loopback address. The default is 127.0.0.1.
	Host string
	// Ports are the client, peer and HTTP ports. By default, free ones are chosen.
	Ports []int
	// AdvertisePeer, if not nil, maps the node's peer listen address to the address that it advertises.
	AdvertisePeer func(id, addr string) (string, error)
	// Join is the client address of a member. If it is empty, the node bootstraps a cluster.
	Join string
	// More holds additional command-line arguments.
	More []string
}

// StartNode starts a node and waits until it replies to PING.
func (l *Lab) StartNode(ctx context.Context, s NodeSpec) (n *Node, err error) {
	if s.Ports == nil {
		port, err := FreeRange(3)
		if err != nil {
			return nil, err
		}
		s.Ports = []int{port, port + 1, port + 2}
	}
	n = &Node{ID: s.ID, Port: s.Ports[0], Dir: filepath.Join(l.Dir, "node-"+s.ID), lab: l, spec: s}
	n.SetHost(cmp.Or(s.Host, "127.0.0.1"))
	if s.AdvertisePeer != nil {
		if n.advertisePeer, err = s.AdvertisePeer(s.ID, n.PeerAddr); err != nil {
			return nil, err
		}
	}
	return n, n.Start(ctx)
}

// SetHost changes the IP address on which the node listens from its next start.
func (n *Node) SetHost(host string) {
	addr := func(i int) string { return net.JoinHostPort(host, strconv.Itoa(n.spec.Ports[i])) }
	n.Host, n.Addr, n.PeerAddr, n.HTTP = host, addr(0), addr(1), addr(2)
}

// SetMembers lists the client addresses of all nodes for the next start, as a production
// configuration does. The node then rejoins the cluster if it has lost its Raft state.
func (n *Node) SetMembers(addrs []string) { n.members = addrs }

// Start starts or restarts the process and waits until it replies to PING.
func (n *Node) Start(ctx context.Context) (err error) {
	args := []string{"start", "--dir", n.Dir, "--addr", n.Addr, "--peer-addr", n.PeerAddr, "--http-addr", n.HTTP}
	if !n.spec.GeneratedID {
		args = append(args, "--id", n.ID)
	}
	if n.advertisePeer != "" {
		args = append(args, "--advertise-peer-addr", n.advertisePeer)
	}
	if n.members != nil {
		args = append(args, "--bootstrap-expect", "3", "--join", strings.Join(n.members, ","))
	} else if n.spec.Join != "" {
		args = append(args, "--join", n.spec.Join)
	}
	n.Process, err = n.lab.Launch(ctx, n.Addr, child.Spec{Name: "node " + n.ID, Path: n.spec.Path, Args: append(args, n.spec.More...)})
	return err
}

// Command runs the node's executable with the given arguments and returns its combined output.
func (n *Node) Command(ctx context.Context, args ...string) (string, error) {
	out, err := exec.CommandContext(ctx, n.spec.Path, args...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("codis %s: %w: %s", strings.Join(args, " "), err, out)
	}
	return string(out), err
}

// Form creates the groups, assigns all slots, and waits until every node serves them. It retries while a newly bootstrapped node
// rejects changes because it does not know its cluster ID yet.
func Form(ctx context.Context, nodes []string, groups []demo.Group) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for {
		err := demo.Form(ctx, nodes[0], groups)
		var refusal *resp.ServerError
		switch {
		case err == nil:
			return errors.Join(demo.WaitVoters(ctx, nodes), demo.WaitServed(ctx, nodes))
		case !errors.As(err, &refusal) || refusal.Code != string(topology.CodeBadArg):
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(50 * time.Millisecond):
		}
	}
}
