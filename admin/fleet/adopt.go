package fleet

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"time"

	"codis/admin/fleet/supervisor"
	"codis/migrate/probe"
	"codis/raftstore/topology"
)

// adopt records the current node and address of each server's directory, and reports whether any has changed. It starts and removes
// nothing, so it also runs while the automation is paused.
func (t *term) adopt(ctx context.Context, v View) (moved bool, err error) {
	moves := v.moves()
	if len(moves) == 0 {
		return false, nil
	}
	if err := t.commit(ctx, topology.Command{ExpectEpoch: v.State.Epoch, Body: topology.ManagedMove{Servers: moves}}); err != nil {
		return false, err
	}
	for _, move := range moves {
		former, _ := v.State.Fleet.Server(move.ID)
		t.log.Info("a managed server has moved", "id", move.ID, "node", move.Node, "server", move.Addr, "former-node", former.Node, "former-server", former.Addr)
	}
	return true, nil
}

// moves returns the new locations of the servers whose recorded node or host is out of date, or whose address a former server
// occupies. Each server keeps its port if the port is free.
func (v View) moves() (moves []topology.ServerMove) {
	if v.State.Format < topology.AdoptionFormat {
		return nil
	}
	used := map[string]bool{}
	for _, g := range v.State.Groups {
		for _, server := range g.Servers {
			used[server.Addr] = true
		}
	}
	for _, m := range v.State.Fleet.Servers {
		used[m.Addr] = true
		move := topology.ServerMove{ID: m.ID, Node: v.holder(m), Addr: m.Addr}
		if host := v.Reports[move.Node].Host; host != "" && m.Active() && !v.runsElsewhere(m) {
			_, port, _ := net.SplitHostPort(m.Addr)
			move.Addr = net.JoinHostPort(host, port)
		}
		_, member := v.State.Nodes[move.Node]
		blocked := m.Active() && v.Status(m).PID == 0 && slices.Contains(v.Reports[move.Node].Occupied, move.Addr)
		if member && (move.Node != m.Node || move.Addr != m.Addr || blocked) && (m.Phase == topology.ServerMember || !v.attached(m)) {
			moves, used[m.Addr] = append(moves, move), false
		}
	}
	for _, move := range moves {
		for _, addr := range v.Reports[move.Node].Occupied {
			used[addr] = true
		}
	}
	var displaced []*topology.ServerMove
	for i, move := range moves {
		if used[move.Addr] { // the address may be taken by a server of a down machine that previously had this host
			displaced = append(displaced, &moves[i])
		}
		used[move.Addr] = true
	}
	for _, move := range displaced {
		for port := v.Reports[move.Node].Port; used[move.Addr]; port++ {
			move.Addr = net.JoinHostPort(hostOf(move.Addr), strconv.Itoa(port))
		}
		used[move.Addr] = true
	}
	return moves
}

// runsElsewhere reports whether a server may still respond at its address, although its node has another host and no such process.
// The node then runs with a copy of its directory, whose data is outdated.
func (v View) runsElsewhere(m topology.ManagedServer) bool {
	h, host := v.Health[m.Addr], v.Reports[m.Node].Host
	gone := h.State == probe.StateDown || h.State == probe.StateDenied || h.RunID != "" && h.RunID != recordOf(v.State.Groups[m.Group], m.Addr).RunID
	return m.Phase == topology.ServerMember && host != "" && host != hostOf(m.Addr) && v.holder(m) == m.Node && v.Status(m).PID == 0 && !gone
}

// attached reports whether a server's address is in a group. An operator can attach a detached server as an external one.
func (v View) attached(m topology.ManagedServer) bool {
	_, _, attached := v.State.FindServer(m.Addr)
	return attached
}

// holder returns the node that should run a server. That is the recorded node, unless it is down or has lost the server and another
// node has the server's directory.
func (v View) holder(m topology.ManagedServer) string {
	if _, up := v.Reports[m.Node]; up && !v.orphaned(m) {
		return m.Node
	}
	// A server keeps running when its node stops. While it still responds, a directory without a process on another node is only a
	// copy.
	down := m.Phase == topology.ServerMember && v.Health[m.Addr].State == probe.StateDown
	idle := down || m.Phase != topology.ServerMember && (v.orphaned(m) || v.State.Fleet.Awaits(m.Node))
	usable := []supervisor.Claim{supervisor.ClaimRunning}
	if idle {
		usable = append(usable, supervisor.ClaimStopped)
	}
	if down && v.orphaned(m) { // the original directory is lost, so even an outdated copy is usable
		usable = append(usable, supervisor.ClaimOutdated)
	}
	for _, claim := range usable {
		for _, node := range slices.Sorted(maps.Keys(v.Reports)) {
			if v.Reports[node].Claims[m.ID] == claim {
				return node
			}
		}
	}
	return m.Node
}

// expireAwaited removes nodes that have not rejoined within server-replace-after, and describes the wait for the others.
func (t *term) expireAwaited(ctx context.Context, s *topology.State, now time.Time) (waiting []string) {
	since, grace := map[string]time.Time{}, s.Settings.Duration("server-replace-after")
	for _, id := range s.Fleet.Awaited {
		if s.Sites.IsFormer(id) { // it may still serve clients, so only an operator can give up on it
			continue
		}
		if since[id] = t.awaited[id]; since[id].IsZero() {
			since[id] = now
		}
		text := fmt.Sprintf("waiting for node %s to rejoin with its servers; if it is permanently lost, run CODIS.NODE REMOVE %s", id, id)
		if grace > 0 && now.Sub(since[id]) > grace {
			// ExpectEpoch prevents the removal of a node that has just rejoined under this ID.
			text = updating(t.commit(ctx, topology.Command{ExpectEpoch: s.Epoch, Body: topology.NodeRemove{ID: id}}))
		}
		waiting = append(waiting, text)
	}
	t.awaited = since
	return waiting
}
