package node

import (
	"context"

	"github.com/prometheus/client_golang/prometheus"

	"codis/admin/fleet/supervisor"
	"codis/raftstore"
	"codis/raftstore/topology"
	"codis/router"
	"codis/router/affinity"
	"codis/router/command"
	"codis/router/door"
	"codis/router/password"
	"codis/router/resp"
)

// Platform is what a node uses of its machine, apart from files. The simulator in testdata/sim has its own.
type Platform struct {
	// Network opens connections and listeners. If it is nil, the operating system's network is used.
	Network resp.Network
	// Clock and BeforeWrite are those of raftstore.Config.
	Clock       func() int64
	BeforeWrite func() error
	Launcher    supervisor.Launcher
	// PollFiles replaces inotify with polling.
	PollFiles bool
	// NewProxy creates the part that serves clients.
	NewProxy func(router.Config, router.Admin) (Proxy, error)
}

var system = Platform{
	Clock: raftstore.Boottime, Launcher: supervisor.System,
	NewProxy: func(c router.Config, ops router.Admin) (Proxy, error) { return router.New(c, ops) },
}

// Proxy is the interface of a router.Router to the rest of the node.
type Proxy interface {
	Start(context.Context) error
	Drain(context.Context)
	ClientLimit() (limit int, files, rejecting bool)
	Stop(context.Context) error
	Ready() (ok bool, reason string)

	SetState(*topology.State)
	AckedEpoch() uint64
	Acknowledged(addr string) uint64
	UsersConfirmed() bool

	SetHealth(map[string]router.Health)
	SetNodes([]door.Node)
	SetPasswords(router.Passwords)

	Affinities(context.Context) affinity.Record
	ForgetAffinities(context.Context)
	Answer(query [][]byte) []byte
	Clients(context.Context, router.ClientFilter) (router.ClientList, error)
	Collector() prometheus.Collector
	Commands(context.Context) *command.Catalog
	Figures() router.Figures
	MemoryBudget() int64
	OldPasswordUsage(context.Context) (client, admin password.Usage, err error)
	Usage(context.Context) router.Usage
}

// proxy returns the proxy, or nil until it is running.
func (n *Node) proxy() Proxy {
	if !n.serving.Load() {
		return nil
	}
	return n.router
}
