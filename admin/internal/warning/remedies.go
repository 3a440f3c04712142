package warning

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"codis/admin/internal/backend"
	"codis/migrate/failover"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/secure"
)

// staleCount is the threshold above which a key count is displayed together with its age. Probes count keys only every few seconds.
const staleCount = time.Second

// masterRemedy returns the remedy for an unusable master.
func (c *collector) masterRemedy(g topology.Group, h probe.Health) Remedy {
	readiness := c.Prospects[g.ID]
	switch {
	case g.Promotion != nil:
		return Advise("%s is being promoted; no action is needed", g.Promotion.To)
	case h.State == probe.StateLoading:
		return Advise("wait until it has loaded its data")
	case h.State == probe.StateHung:
		return Advise("it is running a slow command or is hung: after %s the group fails over, if possible (setting busy-after)", c.State.Settings.Duration("busy-after"))
	case h.State == probe.StateBusy:
		r := Advise("a script blocks it: wait, or run SCRIPT KILL or FUNCTION KILL on it, which fails if the script has written")
		if addr := c.bestReplica(g); addr != "" {
			return c.withPromotion(r, g, addr, "if the script cannot be killed and never finishes")
		}
		r.Advice += "; no replica can take over, so only SHUTDOWN NOSAVE ends such a script, and loses what is not on disk"
		return r
	case h.State == probe.StateDenied:
		return Advise("it is running, so there is no automatic failover; %s", c.deniedAdvice(g, h))
	case readiness.Possible:
		return Advise("automatic failover starts when a majority of the voters finds it down (%s); no action is needed", readiness.Why)
	}
	if addr := failover.StillReplicating(g, c.Servers); addr != "" {
		return Advise("%s still receives data from it, so it is running; check its address and the network", addr)
	}
	r := Advise("%s", c.startAdvice(h.Addr))
	if readiness.Why != "" {
		r.Advice = "automatic failover is not possible: " + readiness.Why + "; " + r.Advice
	}
	switch addr := cmp.Or(readiness.Candidate, c.lastResort(g)); {
	case addr != "" && !c.hasAlarm(g.ID, addr, "foreign-data"):
		return c.withPromotion(r, g, addr, "if the master is permanently lost")
	case !c.managed(h.Addr):
		r.Advice += fmt.Sprintf("; if all copies are permanently lost, start an empty or restored server and use CODIS.GROUP REPLACE %d addr FORCE", g.ID)
	}
	return r
}

// withPromotion offers a forced promotion, and states what it loses.
func (c *collector) withPromotion(r Remedy, g topology.Group, addr, condition string) Remedy {
	loss := fmt.Sprintf("the writes that %s has not received", addr)
	switch h := c.Servers[addr]; {
	case c.empty(g, h):
		loss = fmt.Sprintf("every key of the group, because %s is empty", addr)
	case diverged(g, addr, h):
		loss = fmt.Sprintf("an unknown number of keys, because %s has diverged", addr)
	}
	return r.Or(condition+" and you accept losing "+loss, Cmd("CODIS.GROUP", "PROMOTE", g.ID, addr, "FORCE"))
}

// empty reports whether a replica has no keys although its master may have some.
func (c *collector) empty(g topology.Group, h probe.Health) bool {
	master := c.Servers[g.Master]
	return h.Emptied || h.Keys == 0 && (master.Keys != 0 || master.At.IsZero() || len(master.Runs) > 0)
}

func diverged(g topology.Group, addr string, h probe.Health) bool {
	h.Addr = addr
	return h.Diverged(g)
}

// copies describes the data of each server of a group.
func (c *collector) copies(g topology.Group) (list []string) {
	for _, srv := range g.Servers {
		h, known := c.Servers[srv.Addr]
		text := fmt.Sprintf("%s has %d keys", srv.Addr, h.Keys)
		switch {
		case !known || h.Keys < 0:
			text = srv.Addr + " has an unknown number of keys"
		case h.State != probe.StateUp:
			text = fmt.Sprintf("%s had %d keys when it was last up", srv.Addr, h.Keys)
		case !h.Told.IsZero() && c.Now.Sub(h.Told) > staleCount:
			text = fmt.Sprintf("%s had %d keys %s ago", srv.Addr, h.Keys, c.Now.Sub(h.Told).Round(time.Second))
		}
		switch {
		case c.hasAlarm(g.ID, srv.Addr, "foreign-data"):
			text += " (not this group's data)"
		case diverged(g, srv.Addr, h):
			text += " (diverged)"
		}
		list = append(list, text)
	}
	return list
}

// lastResort returns the live replica with the most keys, preferring one that has not diverged; empty if there is none.
func (c *collector) lastResort(g topology.Group) (best string) {
	intact := func(addr string) bool { return c.Servers[addr].Keys > 0 && !diverged(g, addr, c.Servers[addr]) }
	for _, srv := range g.Servers {
		addr, h := srv.Addr, c.Servers[srv.Addr]
		switch {
		case addr == g.Master || h.State != probe.StateUp || c.hasAlarm(g.ID, addr, "foreign-data"):
		case best == "", intact(addr) && !intact(best), intact(addr) == intact(best) && h.Keys > c.Servers[best].Keys:
			best = addr
		}
	}
	return best
}

// bestReplica returns the replica to suggest in place of a master that is alive but unusable; empty if there is none.
func (c *collector) bestReplica(g topology.Group) (addr string) {
	if candidate := c.Prospects[g.ID].Candidate; candidate != "" {
		return candidate
	}
	for _, srv := range g.Servers { // a blocked master sends nothing, so its replicas soon look out of date
		h := c.Servers[srv.Addr]
		if srv.Addr != g.Master && h.State == probe.StateUp && h.Follows == g.Master && !diverged(g, srv.Addr, h) && (addr == "" || h.Offset > c.Servers[addr].Offset) {
			addr = srv.Addr
		}
	}
	return addr
}

// startAdvice explains how to restart a server that is down.
func (c *collector) startAdvice(addr string) string {
	switch node := ManagerOf(c.State, addr); {
	case node == "":
		return "restart the server"
	case c.State.Sites.IsFormer(node):
		return fmt.Sprintf("start node %s, which then rejoins with its servers", node)
	case c.State.Nodes[node].ID == "":
		return fmt.Sprintf("its node %s is no longer a member; if its machine still has the data, run codis node reset --dir DIR --yes there, and start the node with --join", node)
	case c.outages[Node(node)] != "":
		return fmt.Sprintf("start node %s, which starts its servers", node)
	default:
		return fmt.Sprintf("node %s restarts it automatically if it has exited, but never kills a hung process; CODIS.SERVERS shows any error; after codis server stop, run codis server start on that machine", node)
	}
}

// replicaRemedy returns the remedy for an unusable replica.
func (c *collector) replicaRemedy(g topology.Group, h probe.Health) Remedy {
	switch {
	case h.State == probe.StateSyncing && h.Syncing:
		return Advise("it cannot be promoted until its full sync completes (%s)", backend.SyncProgress(h.Replication))
	case h.State == probe.StateSyncing, h.State == probe.StateLoading:
		return Advise("it cannot be promoted until it has loaded all data")
	case h.State == probe.StateBusy && c.managed(h.Addr) && slices.ContainsFunc(g.Forks, func(f topology.Fork) bool { return f.Addr == h.Addr }):
		return Advise("a script blocks it; its node ends the script, or restarts the server")
	case h.State == probe.StateBusy:
		return Advise("a script blocks it: wait, or run SCRIPT KILL or FUNCTION KILL on it; if the script has written, run SHUTDOWN NOSAVE on it, and start it again")
	case h.State == probe.StateHung:
		return Advise("it is running a slow command or is hung: wait, and check its machine")
	case h.State == probe.StateDenied:
		return Advise("%s", c.deniedAdvice(g, h))
	}
	r, s, onLostMachine := Advise("%s", c.startAdvice(h.Addr)), c.State, c.outages[Server(h.Addr)] != ""
	switch grace := s.Settings.Duration("server-replace-after"); {
	case !c.mayDetach(g):
		r.Advice += "; it may have data that the group needs"
	case !c.managed(h.Addr) && onLostMachine:
		r = Advise("restart the server, or attach a replacement").Or(ifMachineLost, c.detach(g, h.Addr))
	case !c.managed(h.Addr):
		r = Advise("restart the server, or attach a replacement").Or("if it is permanently lost", c.detach(g, h.Addr))
	case !s.Settings.Bool("server-automation"):
		r.Advice += "; it is not replaced while server-automation is no"
	default:
		if grace > 0 {
			r.Advice += fmt.Sprintf("; if a node has room, it is replaced after %s", grace)
		}
		if !onLostMachine { // on a lost machine, removing the node already replaces the replica
			r = r.Or("if it does not recover", c.detach(g, h.Addr))
		}
	}
	return r
}

// mayDetach reports whether a group's master is in use, so that a replica's data is redundant.
func (c *collector) mayDetach(g topology.Group) bool {
	return g.Promotion == nil && c.Servers[g.Master].State == probe.StateUp && !c.masterUnused(g)
}

// detach returns the command that detaches a replica. It includes FORCE if the replica is the last one, or will be once the other
// failed replicas are detached.
func (c *collector) detach(g topology.Group, addr string) Command {
	return forceIf(len(g.Servers) == 2 || c.lastLiveServer(g), Cmd("CODIS.GROUP", "DETACH", g.ID, addr))
}

func (c *collector) divergedRemedy(g topology.Group, h probe.Health) Remedy {
	switch {
	case h.Rejected == 0 && h.Evicted == 0:
		return Advise("it is resynchronized automatically if it has its master's version and modules")
	case !c.managed(h.Addr):
		return Advise("see its log, and give it its master's version and modules; then restart it or run CONFIG RESETSTAT on it to start a full resynchronization")
	}
	r := Advise("install the same Redis version and modules on all machines, then have it replaced")
	if c.mayDetach(g) && c.State.Settings.Bool("server-automation") {
		return r.Or("if the machines have the same version and modules", c.detach(g, h.Addr))
	}
	return r
}

// deniedAdvice explains how to regain access to a server that rejects this node.
func (c *collector) deniedAdvice(g topology.Group, h probe.Health) string {
	node := ManagerOf(c.State, h.Addr)
	var explained *redis.Error
	switch {
	case node != "" && errors.Is(h.Err, secure.ErrCertificate):
		return fmt.Sprintf("check the settings backend-tls-*, or renew the --tls-cert-file of node %s, which its servers then reload", node)
	case node != "" && (errors.Is(h.Err, secure.ErrPlain) || secure.Refused(h.Err)):
		return "to enable TLS, first set backend-tls to optional, then run CODIS.SERVER RESTART"
	case node != "" && errors.Is(h.Err, redis.ErrRefused):
		return "close the connections that other programs have opened to it"
	case node != "":
		return fmt.Sprintf("its password or ACL was changed outside the cluster: undo that change; the cluster's password is in servers/password in the directory of node %s", node)
	case errors.As(h.Err, &explained) && explained.Kind == redis.ErrRefused:
		return explained.Hint
	case errors.Is(h.Err, redis.ErrPermission):
		return "allow the command with ACL SETUSER on the server"
	case c.State.Fleet.Manages(g.ID): // CODIS.GROUP AUTH would be refused
		return "give it the password of the group's managed servers, which is in servers/password in a node's directory"
	}
	return fmt.Sprintf("set its credentials with CODIS.GROUP AUTH %d [user] password", g.ID)
}

// errorOf returns why a server is unusable, in parentheses.
func errorOf(h probe.Health) string {
	if h.Err == nil || h.State == probe.StateBusy { // the remedy mentions the script
		return ""
	}
	return because(Reason(h.Err))
}

// Reason returns a probe's error without its hint, which assumes an external server.
func Reason(err error) string {
	if explained, ok := errors.AsType[*redis.Error](err); ok {
		return explained.Text
	}
	return err.Error()
}
