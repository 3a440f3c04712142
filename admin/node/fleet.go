package node

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"codis/admin/config"
	"codis/admin/fleet"
	"codis/admin/fleet/supervisor"
	"codis/raftstore/period"
	"codis/router"
)

const (
	// requestServers requests a fresh supervisor.Report from a node.
	requestServers = "SERVERS"
	surveyTimeout  = 5 * time.Second
)

// checkExecutable fails the first start with --servers, before the node joins a cluster, if no server executable is found. Later
// starts succeed with a warning, because the cluster needs the node's vote.
func (n *Node) checkExecutable(ctx context.Context, _ *config.Ports) error {
	if _, err := os.Stat(supervisor.Root(n.Config.Dir)); err == nil || n.Config.Servers.Count == 0 {
		return nil
	}
	if _, err := n.platform.Launcher.Find(ctx, n.Config.Servers.Executable); err != nil {
		return fmt.Errorf("--servers: %w", err)
	}
	return nil
}

// startFleet starts the supervisor of this node's managed servers and creates the fleet controller.
func (n *Node) startFleet(context.Context, *config.Ports) error {
	bind, _, _ := net.SplitHostPort(n.Config.Addr)
	host, _, _ := net.SplitHostPort(n.Config.AdvertiseAddr)
	cfg := supervisor.Config{
		Node: n.store.ID(), Dir: n.Config.Dir, Executable: n.Config.Servers.Executable, Bind: bind, Host: host,
		Capacity: n.Config.Servers.Count, Port: n.Config.Servers.Port, TLS: n.Config.TLS.Files,
		State: n.leasedState, Launcher: n.platform.Launcher,
		Inspect: n.journal.Load().Inspect, Preserve: n.journal.Load().Preserve, Amend: n.journal.Load().Amend, Journaled: n.journal.Load().Has,
		MayStop: fleet.MayStop, Changed: n.store.RenewNow, Logger: n.log,
	}
	servers, err := supervisor.New(cfg)
	if err = cmp.Or(err, n.startScratch(cfg)); err != nil {
		return err
	}
	n.supervisor.Store(servers)
	n.fleet = fleet.New(fleet.Config{Store: n.store, Reports: n.serverReports, Survey: n.survey, Health: n.health, Held: n.held, Probe: n.prober.Look, Logger: n.log})
	ctx, cancel := context.WithCancel(n.ctx)
	changed, unsubscribe := n.store.Subscribe()
	var running sync.WaitGroup
	running.Go(func() { servers.Run(ctx, changed) })
	running.Go(func() {
		select {
		case <-n.store.Failed(): // the node may have been removed, and nothing would stop a server that it starts now
			cancel()
		case <-ctx.Done():
		}
	})
	n.onStop("the supervisor", func(context.Context) error {
		cancel()
		running.Wait()
		unsubscribe()
		return nil
	})
	return nil
}

// held reports whether the failover controller keeps a server from replicating. It reads n.promoter at call time, because that
// controller is created after the fleet controller.
func (n *Node) held(addr string) bool { return n.promoter.Held(addr) }

// reconcile runs the fleet controller on the leader, and tracks the headroom, the problems and the automatic rules. It waits for n.ops first, because a node can be elected during startup.
func (n *Node) reconcile(ctx context.Context) {
	for n.ops.Load() == nil {
		if period.Sleep(ctx, readyInterval) != nil {
			return
		}
	}
	var tracking sync.WaitGroup
	defer tracking.Wait()
	tracking.Go(func() { n.ops.Load().TrackHeadroom(ctx, n.prober.Snapshot, n.disks) })
	tracking.Go(func() { n.ops.Load().WatchProblems(ctx) })
	tracking.Go(func() { n.ops.Load().WatchAutoRules(ctx) })
	tracking.Go(func() { n.ops.Load().ScheduleBackups(ctx) })
	n.fleet.Run(ctx, n.ops.Load().FleetOperations())
}

func (n *Node) serverReport() *supervisor.Report {
	if servers := n.supervisor.Load(); servers != nil {
		return servers.Report()
	}
	return nil
}

// serversStarted is called only while the node is ready, so the supervisor exists.
func (n *Node) serversStarted() error { return n.supervisor.Load().Started(time.Now()) }

// serverReports returns the supervisor reports by node ID, omitting nodes that have stopped renewing their leases.
func (n *Node) serverReports() map[string]supervisor.Report {
	leases, limit := n.store.Status().Nodes, n.store.State().Settings.Duration("lease")
	all := map[string]supervisor.Report{}
	for id, r := range n.received.read(n.store.Reports()) {
		if r.Servers != nil && leases[id].Age <= limit {
			all[id] = *r.Servers
		}
	}
	return all
}

// survey makes every node recheck its server executable, which an operator may have just replaced, and returns the reports.
func (n *Node) survey(ctx context.Context) map[string]supervisor.Report {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	all := n.serverReports()
	for _, text := range append(slices.Collect(n.store.AskNodes(ctx, requestServers)), n.freshServerReport()) {
		if r := (supervisor.Report{}); json.Unmarshal(text, &r) == nil && r.Node != "" {
			all[r.Node] = r
		}
	}
	return all
}

func (n *Node) freshServerReport() []byte {
	n.supervisor.Load().Refresh(n.ctx) // Refresh applies its own timeout
	text, _ := json.Marshal(n.serverReport())
	return text
}

// serveRequest handles a request from another node.
func (n *Node) serveRequest(request [][]byte) []byte {
	if string(request[0]) == requestServers {
		return n.freshServerReport()
	}
	if string(request[0]) == requestSecrets {
		return n.localSecrets()
	}
	if len(request) == 2 && string(request[0]) == requestKept {
		return n.serveKeptJSON(request[1])
	}
	if len(request) == 3 && string(request[0]) == requestClients {
		return n.localClients(router.ClientFilter{User: string(request[1]), Text: string(request[2])})
	}
	return n.router.Answer(request)
}
