package topology

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// FleetFormat is the format that introduced managed servers.
const FleetFormat Format = 6

// Fleet is the desired state of the managed servers, which the nodes run. Its slices and maps are replaced, never modified.
type Fleet struct {
	Layout
	// Servers are in the order of their creation.
	Servers []ManagedServer `json:"servers,omitempty"`
	// Awaited lists the nodes that a recovery or reset has removed, but that are expected to rejoin with their servers. NodeRemove
	// takes a node off the list.
	Awaited []string `json:"awaited,omitempty"`
}

// Layout is the operator's desired configuration of the managed servers.
type Layout struct {
	// Revision is the epoch of the last LayoutSet; 0 before the first.
	Revision uint64 `json:"revision,omitempty"`
	// Replicas is the number of replicas per managed group.
	Replicas int `json:"replicas,omitempty"`
	// Password and Databases apply to all managed servers. The first scale sets them, and only a rotation changes Password.
	Password  string `json:"password,omitempty"`
	Databases int    `json:"databases,omitempty"`
	// Config overrides the defaults of ServerSettings on all servers. Trial overrides one setting on a single server.
	Config map[string]string `json:"config,omitempty"`
	Trial  ConfigTrial       `json:"trial,omitzero"`
	// Drains is keyed by node ID.
	Drains map[string]Drain `json:"drains,omitempty"`
	// Spread requests a one-time rebalancing of masters across the nodes, after a drain has ended.
	Spread bool `json:"spread,omitempty"`
	// Task is the current or last task.
	Task Task `json:"task,omitzero"`
}

// ConfigTrial is a server setting that is being tested on one server.
type ConfigTrial struct {
	Server string `json:"server"`
	Name   string `json:"name"`
	Value  string `json:"value"`
}

// Drain keeps masters, or all servers, off a node.
type Drain struct {
	All bool `json:"all,omitempty"`
	// Process identifies the node's process when the drain began. Unless All is set, the drain ends when the node restarts.
	Process string `json:"process,omitempty"`
}

// TaskKind identifies a multi-step operation on managed servers.
type TaskKind string

const (
	// TaskScale changes the number of groups or replicas.
	TaskScale TaskKind = "scale"
	// TaskRestart is a rolling restart.
	TaskRestart TaskKind = "restart"
	// TaskRecreate gives an empty master to a group that has lost all of its servers.
	TaskRecreate TaskKind = "recreate"
	// TaskRestore runs servers outside any group while a backup is loaded onto them. RestoreDone completes it.
	TaskRestore TaskKind = "restore"
)

// Task is an operation and its progress, from which a new leader resumes it.
type Task struct {
	ID   uint64   `json:"id"`
	Kind TaskKind `json:"kind"`
	// State is JobRunning, JobDone, JobCancelled or JobFailed.
	State  JobState `json:"state"`
	Reason string   `json:"reason,omitempty"`
	// Add lists the groups to create or recreate, and Remove the groups to drain and delete.
	Add    []int `json:"add,omitempty"`
	Remove []int `json:"remove,omitempty"`
	// Rebalance stays set until the slots have been redistributed. Separate allows that migration to put keys that are used
	// together in different groups.
	Rebalance bool `json:"rebalance,omitempty"`
	Separate  bool `json:"separate,omitempty"`
	// PriorReplicas is the replica count to restore if the task is cancelled.
	PriorReplicas int `json:"prior_replicas,omitempty"`
	// Pending are the IDs of the servers that still need a restart.
	Pending []string `json:"pending,omitempty"`
	// Restarting is the ID of the server being restarted. Only the process with RunID is stopped, which makes the request
	// idempotent.
	Restarting string `json:"restarting,omitempty"`
	RunID      string `json:"run_id,omitempty"`
	// Places lists the servers of a restore, each group's master first.
	Places []Place `json:"places,omitempty"`
	// Config holds the server settings of a restore. They become part of Layout.Config when it completes.
	Config map[string]string `json:"config,omitempty"`
}

// Running reports whether the task is in progress.
func (t Task) Running() bool { return t.State == JobRunning }

// Ended returns the task in a final state, without its remaining work.
func (t Task) Ended(state JobState, reason string) Task {
	return Task{ID: t.ID, Kind: t.Kind, State: state, Reason: reason}
}

// ServerPhase is the stage of a managed server's life.
//
//	ServerNew ─► ServerMember ─► ServerDetached ─► ServerRetired ─► ServerForgotten
//	    └───────────────────────────────────────────────▲
type ServerPhase string

const (
	// ServerNew has never been in a group. This is the only phase in which its node may start it without data.
	ServerNew ServerPhase = "new"
	// ServerMember is attached to its group.
	ServerMember ServerPhase = "member"
	// ServerDetached has left its group. Its node neither starts nor stops it.
	ServerDetached ServerPhase = "detached"
	// ServerRetired is stopped by its node, which deletes its directory unless Keep is set.
	ServerRetired ServerPhase = "retired"
	// ServerForgotten is never stored: it removes the record.
	ServerForgotten ServerPhase = "forgotten"
)

// ManagedServer is a Redis server that a node runs.
type ManagedServer struct {
	// ID is the name of the server's directory. It is never reused.
	ID    string      `json:"id"`
	Node  string      `json:"node"`
	Addr  string      `json:"addr"`
	Group int         `json:"group"`
	Phase ServerPhase `json:"phase"`
	// Replaces is the ID of the server to remove once this one is in sync.
	Replaces string `json:"replaces,omitempty"`
	// Detached is the epoch at which the leader detached the server.
	Detached uint64 `json:"detached,omitempty"`
	// Keep prevents deletion of the server's directory, which may hold the only copy of some data.
	Keep bool `json:"keep,omitempty"`
}

// Active reports whether the server should be running.
func (m ManagedServer) Active() bool { return m.Phase == ServerNew || m.Phase == ServerMember }

// RunsWith reports whether configFile, the config_file field of INFO, belongs to this server.
func (m ManagedServer) RunsWith(configFile string) bool {
	return strings.HasSuffix(configFile, "/"+m.ID+"/redis.conf")
}

// Server returns the managed server with an ID.
func (f Fleet) Server(id string) (ManagedServer, bool) {
	if at := f.index(id); at >= 0 {
		return f.Servers[at], true
	}
	return ManagedServer{}, false
}

func (f Fleet) index(id string) int {
	return slices.IndexFunc(f.Servers, func(m ManagedServer) bool { return m.ID == id })
}

// Manages reports whether a group has a managed server.
func (f Fleet) Manages(group int) bool {
	return slices.ContainsFunc(f.Servers, func(m ManagedServer) bool { return m.Group == group && m.Phase == ServerMember })
}

// AboutToStop returns the addresses of the servers that a restart or drain will stop. Nodes do not route reads to them.
func (f Fleet) AboutToStop() map[string]bool {
	addrs := map[string]bool{}
	for _, m := range f.Servers {
		if _, drained := f.Drains[m.Node]; drained || m.ID == f.Task.Restarting {
			addrs[m.Addr] = true
		}
	}
	return addrs
}

func (f *Fleet) put(m ManagedServer) {
	f.Servers = slices.Clone(f.Servers)
	f.Servers[f.index(m.ID)] = m
}

// settleFleet runs after every command, so that a server's phase changes atomically with its group membership.
// A server that an operator has detached keeps its data.
func (s *State) settleFleet() {
	s.settleAwaited()
	for _, m := range s.Fleet.Servers {
		switch attached := s.Groups[m.Group].serverAt(m.Addr) >= 0; {
		case m.Phase == ServerNew && attached:
			m.Phase = ServerMember
			s.Fleet.put(m)
		case m.Phase == ServerMember && !attached:
			m.Phase, m.Keep = ServerDetached, true
			s.Fleet.put(m)
		}
	}
}

func (s *State) checkFleet(bad func(string, ...any)) {
	if err := s.Fleet.check(); err != nil {
		bad("layout: %w", err)
	}
	for _, m := range s.Fleet.Servers {
		if !managedID.MatchString(m.ID) || m.Phase == ServerMember && s.Groups[m.Group].serverAt(m.Addr) < 0 {
			bad("managed server %q has an invalid ID or is missing from group %d", m.ID, m.Group)
		}
	}
}

// managedID matches names that are safe as a directory name.
var managedID = regexp.MustCompile(`^[a-z0-9][a-z0-9-]{0,63}$`)

func (l Layout) check() error {
	if l.Replicas < 0 || l.Replicas >= MaxServers {
		return refuse(CodeBadArg, "a group has at most %d replicas", MaxServers-1)
	}
	for _, config := range []map[string]string{l.Config, l.Task.Config} {
		for _, name := range slices.Sorted(maps.Keys(config)) {
			if err := CheckServerSetting(name, config[name]); err != nil {
				return err
			}
		}
	}
	if l.Trial != (ConfigTrial{}) {
		return CheckServerSetting(l.Trial.Name, l.Trial.Value)
	}
	return nil
}

// LayoutSet replaces the layout, unless it has changed since Layout.Revision.
type LayoutSet struct {
	Layout Layout `json:"layout"`
	// Note is the history entry; empty for none.
	Note string `json:"note,omitempty"`
}

func (LayoutSet) typeName() string         { return "layout-set" }
func (b LayoutSet) describe(*State) string { return b.Note }

func (b LayoutSet) since() Format {
	if t := b.Layout.Task; t.Kind == TaskRestore || t.Places != nil || t.Config != nil {
		return RestoreFormat
	}
	return FleetFormat
}

func (b LayoutSet) apply(s *State, _ Command, index uint64) *Error {
	if b.Layout.Revision != s.Fleet.Revision {
		return refuse(CodeStale, "the server layout has changed").hint("check CODIS.SERVERS and retry")
	}
	if err := b.Layout.check(); err != nil {
		return asRefusal(err)
	}
	was, next := s.Fleet.Task, b.Layout.Task
	if refusal := s.checkStart(next.Kind.Activity()); refusal != nil && next.Running() && next.ID != was.ID && s.Format >= FencingFormat {
		return refusal
	}
	if was.Restoring() && (next.ID != was.ID || !next.Running()) {
		s.Fleet.discardRestore()
	}
	s.Fleet.Layout = b.Layout
	s.Fleet.Revision = index
	return nil
}

// ManagedAdd instructs a node to start an empty server.
type ManagedAdd struct {
	Server ManagedServer `json:"server"`
}

func (ManagedAdd) typeName() string { return "managed-add" }
func (ManagedAdd) since() Format    { return FleetFormat }

func (b ManagedAdd) describe(*State) string {
	return fmt.Sprintf("group %d: node %s starts server %s", b.Server.Group, b.Server.Node, b.Server.Addr)
}

func (b ManagedAdd) apply(s *State, _ Command, _ uint64) *Error {
	m := b.Server
	if _, ok := s.Nodes[m.Node]; !ok {
		return noNode(m.Node)
	}
	if !managedID.MatchString(m.ID) || m.Phase != ServerNew || CheckAddr(m.Addr) != nil {
		return refuse(CodeBadArg, "managed server %q has an invalid ID, phase or address", clip(m.ID))
	}
	if s.UsesAddr(m.Addr) || s.Fleet.index(m.ID) >= 0 {
		return refuse(CodeExists, "server %s already exists", m.Addr)
	}
	s.Fleet.Servers = append(slices.Clone(s.Fleet.Servers), m)
	return nil
}

// UsesAddr reports whether an attached or managed server has an address.
func (s *State) UsesAddr(addr string) bool {
	_, _, attached := s.FindServer(addr)
	return attached || slices.ContainsFunc(s.Fleet.Servers, func(m ManagedServer) bool { return m.Addr == addr })
}

// ManagedAdvance advances a server to its next phase of removal. Advancing to ServerDetached also detaches it from its group.
type ManagedAdvance struct {
	ID string      `json:"id"`
	To ServerPhase `json:"to"`
	// Keep sets ManagedServer.Keep, which is never cleared.
	Keep bool `json:"keep,omitempty"`
}

func (ManagedAdvance) typeName() string { return "managed-advance" }
func (ManagedAdvance) since() Format    { return FleetFormat }

func (b ManagedAdvance) describe(s *State) string {
	switch m, _ := s.Fleet.Server(b.ID); {
	case b.To == ServerDetached:
		return ServerDetach{Group: m.Group, Addr: m.Addr}.describe(s)
	case b.To == ServerRetired && m.Keep:
		return fmt.Sprintf("group %d: node %s stops server %s and keeps its directory servers/%s", m.Group, m.Node, m.Addr, m.ID)
	case b.To == ServerRetired:
		return fmt.Sprintf("group %d: node %s stops server %s and deletes its directory", m.Group, m.Node, m.Addr)
	}
	return ""
}

func (b ManagedAdvance) apply(s *State, c Command, index uint64) *Error {
	m, _ := s.Fleet.Server(b.ID)
	switch {
	case b.To == ServerDetached && m.Phase == ServerMember:
		if err := (ServerDetach{Group: m.Group, Addr: m.Addr}).apply(s, c, index); err != nil {
			return err
		}
		m.Detached = index
	case b.To == ServerRetired && (m.Phase == ServerNew || m.Phase == ServerDetached):
		if group, _, attached := s.FindServer(m.Addr); attached {
			return refuse(CodeBusy, "server %s is in group %d", m.Addr, group)
		}
	case b.To == ServerForgotten && m.Phase == ServerRetired:
		at := s.Fleet.index(b.ID)
		s.Fleet.Servers = slices.Concat(s.Fleet.Servers[:at], s.Fleet.Servers[at+1:])
		return nil
	default:
		return refuse(CodeStale, "managed server %q cannot become %s", clip(b.ID), clip(string(b.To)))
	}
	m.Phase, m.Keep = b.To, m.Keep || b.Keep
	s.Fleet.put(m)
	return nil
}

// ManagedGroupDel is GroupDel for a group that was found to have no keys, so that its directories can be deleted. That does not
// hold for a remote server that has not replicated from the current master, such as one that a forced promotion has left behind.
type ManagedGroupDel struct{ GroupDel }

func (ManagedGroupDel) typeName() string { return "managed-group-del" }
func (ManagedGroupDel) since() Format    { return FleetFormat }

func (b ManagedGroupDel) apply(s *State, c Command, index uint64) *Error {
	g := s.Groups[b.ID]
	for _, m := range s.Fleet.Servers {
		if m.Group == b.ID && m.Phase == ServerMember {
			m.Phase = ServerDetached
			if g.Remote(m.Addr) {
				own := g.Servers[g.serverAt(m.Addr)].ReplID
				m.Keep = m.Keep || own != "" && own != g.Servers[g.serverAt(g.Master)].ReplID
			}
			s.Fleet.put(m)
		}
	}
	return b.GroupDel.apply(s, c, index)
}
