package admin

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"codis/admin/fleet"
	"codis/admin/internal/operation"
	"codis/admin/internal/warning"
	"codis/raftstore/topology"
)

func serverOperations() []Operation {
	return []Operation{{
		Name: "CODIS.SERVERS", HTTP: "servers GET /servers", Leader: true, Do: operation.Read((*Ops).servers),
		Help:     "List the managed servers by node, and the work in progress",
		Examples: []string{"codis servers", "codis servers --watch"},
	}, {
		Name: "CODIS.SERVER", Sub: "RESTART", HTTP: "restartServers POST /servers/restart", Takes: TakesServers, Do: operation.Change((*Ops).serverRestart),
		Help: "Restart or upgrade all managed servers, one at a time",
		About: "Each node uses its current executable. Replicas restart first, and masters after a switchover.\n" +
			"The restart stops at the first failure.",
		Examples: []string{"codis server restart --dry-run", "codis server restart"},
	}, {
		Name: "CODIS.SERVER", Sub: "CANCEL", HTTP: "cancelTask POST /servers/cancel", Takes: TakesServers, Do: operation.Change((*Ops).serverCancel),
		Help:     "Cancel the running scale, restart or restore",
		About:    "New groups and migrated slots stay. The previous number of replicas applies again.",
		Examples: []string{"codis server cancel"},
	}, {
		Name: "CODIS.SERVER", Sub: "RECREATE", HTTP: "recreateGroup POST /groups/{id}/recreate", Takes: TakesServers, Do: operation.Change((*Ops).serverRecreate),
		Help:     "Start empty servers for a managed group that has lost all of its data",
		About:    "Refused while any server of the group could still return with its data.",
		Examples: []string{"codis server recreate 2 --force"},
	}, {
		Name: "CODIS.SERVER.CONFIG", Sub: "GET", HTTP: "serverSettings GET /servers/settings?pattern=*", Do: operation.Read((*Ops).serverConfigGet),
		Help:     "Show the settings of managed servers",
		Examples: []string{"codis server config get", "codis server config get 'maxmemory*'"},
	}, {
		Name: "CODIS.SERVER.CONFIG", Sub: "SET", HTTP: "setServerSetting POST /servers/settings", Admin: true, Takes: TakesServers, Do: operation.Change((*Ops).serverConfigSet),
		Help:     "Change a setting on all managed servers persistently",
		About:    "Tests the value on one replica first. Servers that are down get it when they start.",
		Examples: []string{"codis server config set maxmemory 8gb", "codis server config set maxmemory-policy allkeys-lru"},
	}}
}

func drainOperations() []Operation {
	return []Operation{{
		Name: "CODIS.NODE", Sub: "DRAIN", HTTP: "drain POST /nodes/{id}/drain", Takes: TakesServers, Do: operation.Change((*Ops).nodeDrain),
		Help:     "Move managed masters, or all managed servers, off a node",
		About:    "A drain of masters prepares a reboot, and ends when the node restarts. ALL prepares its removal.",
		Examples: []string{"codis node drain n2", "codis node drain n2 --all"},
	}, {
		Name: "CODIS.NODE", Sub: "UNDRAIN", HTTP: "undrain DELETE /nodes/{id}/drain", Takes: TakesServers, Do: operation.Change((*Ops).nodeUndrain),
		Help:     "End a node's drain",
		Examples: []string{"codis node undrain n2"},
	}}
}

// Fleet describes the managed servers.
type Fleet struct {
	operation.Named
	Live     bool          `json:"live" doc:"Whether the leader replied; otherwise only the topology is known"`
	Settled  bool          `json:"settled" doc:"Whether the desired layout is reached and all replicas are in sync"`
	Groups   int           `json:"groups" doc:"Number of groups, including external ones"`
	Replicas int           `json:"replicas" doc:"Desired replicas per managed group"`
	Task     *Task         `json:"task" doc:"Current or last task"`
	Activity List[string]  `json:"activity" doc:"What the leader is doing or waiting for"`
	Blocked  List[string]  `json:"blocked" doc:"What needs an operator"`
	Machines List[Machine] `json:"machines"`

	StopChecks List[StopCheck] `json:"stop_checks" doc:"One entry per node; empty unless the leader replied"`
}

// Task is a scaling operation, a rolling restart, a restore or the recreation of a lost group.
type Task struct {
	operation.Named
	ID     uint64 `json:"id"`
	Kind   string `json:"kind" enum:"scale,restart,recreate,restore"`
	State  string `json:"state" enum:"running,done,cancelled,failed"`
	Reason Text   `json:"reason"`
}

// Machine is a node that runs managed Redis servers.
type Machine struct {
	operation.Named
	Node     string              `json:"node"`
	Zone     string              `json:"zone"`
	Site     string              `json:"site,omitempty" resp:"-"`
	Up       bool                `json:"up" doc:"Whether the node reports to the leader"`
	Capacity int                 `json:"capacity" doc:"Value of --servers"`
	Memory   int64               `json:"memory_bytes"`
	Version  Text                `json:"version" doc:"Product and version of its server executable"`
	Drain    Text                `json:"drain" enum:"masters,all"`
	Drained  bool                `json:"drained" doc:"Whether the drain is complete"`
	Problem  Text                `json:"problem" doc:"Why it cannot start servers"`
	Servers  List[ManagedServer] `json:"servers"`
}

// ManagedServer is a server that a node runs.
type ManagedServer struct {
	operation.Named
	ID      string  `json:"id" doc:"Name of its directory under servers/ in the node's directory"`
	Addr    string  `json:"addr"`
	Group   GroupID `json:"group"`
	Role    Text    `json:"role" enum:"master,replica" doc:"Null while it is not in its group"`
	State   string  `json:"state" enum:"starting,started,syncing,ready,behind,unavailable,removing"`
	PID     *int    `json:"pid"`
	Version Text    `json:"version"`
	Error   Text    `json:"error" doc:"Last failure, with the end of the server's log"`
	Trouble Text    `json:"trouble" doc:"Why it is unfit to be a master, whatever its state"`
}

func (o *Ops) servers(context.Context, Caller, none) (Fleet, error) {
	if o.cfg.Fleet == nil {
		return Fleet{}, nil
	}
	progress, v := o.cfg.Fleet.Progress(), o.cfg.Fleet.View()
	layout := v.State.Fleet
	f := Fleet{Live: o.cfg.Store.IsLeader(), Groups: len(v.State.Groups), Replicas: layout.Replicas, Activity: progress.Activity, Blocked: progress.Blocked}
	if f.Live {
		f.Settled, f.StopChecks = v.Settled(), stopChecks(v, o.cfg.Store.Status())
		if len(f.Activity)+len(f.Blocked) == 0 {
			f.Activity = v.Unconfirmed()
		}
	}
	if t := layout.Task; t.Kind != "" {
		f.Task = &Task{ID: t.ID, Kind: string(t.Kind), State: string(t.State), Reason: Text(t.Reason)}
	}
	for _, id := range v.Machines() {
		r, up := v.Reports[id]
		machine := Machine{Node: id, Zone: v.State.Nodes[id].Zone, Site: v.State.SiteOf(id), Up: up, Capacity: r.Capacity, Memory: r.Memory, Version: Text(r.Release),
			Drained: f.Live && v.Drained(id), Problem: Text(r.Problem)}
		if drain, draining := layout.Drains[id]; drain.All {
			machine.Drain = "all"
		} else if draining {
			machine.Drain = "masters"
		}
		for _, m := range layout.Servers {
			if m.Node == id {
				machine.Servers = append(machine.Servers, managedServerOf(v, m))
			}
		}
		f.Machines = append(f.Machines, machine)
	}
	return f, nil
}

func managedServerOf(v fleet.View, m topology.ManagedServer) ManagedServer {
	status := v.Status(m)
	s := ManagedServer{ID: m.ID, Addr: m.Addr, Group: GroupID(m.Group), State: "removing", PID: orNull(status.PID),
		Version: Text(status.Release), Error: Text(cmp.Or(status.Error, status.Rejected)), Trouble: Text(v.Health[m.Addr].Unfit())}
	if m.Active() {
		s.State = v.Condition(m).String()
	}
	if v.State.Groups[m.Group].Master == m.Addr {
		s.Role = "master"
	} else if m.Phase == topology.ServerMember {
		s.Role = "replica"
	}
	return s
}

func (o *Ops) fleetWarnings() []Warning {
	list := warning.Placement(o.cfg.Store.State())
	if o.cfg.Fleet != nil {
		list = append(list, o.cfg.Fleet.Warnings()...)
	}
	return list
}

type serverRestart struct{ Preview }

func (o *Ops) serverRestart(ctx context.Context, who Caller, r serverRestart) (Planned, error) {
	var notes []string
	p, err := o.submit(ctx, who, r.Preview, func(v fleet.View) (fleet.Change, error) {
		notes = restartNotes(v)
		return v.Restart()
	})
	p.Notes = notes
	return p, err
}

// restartNotes names the version that each node starts, and the reasons why it will not use Valkey or TLS.
func restartNotes(v fleet.View) (notes []string) {
	for _, id := range sortedKeys(v.Reports) {
		r := v.Reports[id]
		if len(r.Servers) == 0 {
			continue
		}
		note := fmt.Sprintf("node %s starts its servers with %s", id, r.Release)
		if r.Unused != "" {
			note += fmt.Sprintf("; to use Valkey, add the option redis-server %s and restart the node first", r.Unused)
		}
		if hasCA := r.TLS.CA != "" || v.State.Settings.Text("backend-tls-ca-cert-file") != ""; v.State.Settings.Text("backend-tls") == "optional" && (r.TLS.Cert == "" || !hasCA) {
			note += "; they get no TLS, because that needs --tls-cert-file, and --tls-ca-cert-file or the setting backend-tls-ca-cert-file"
		}
		notes = append(notes, note)
	}
	return notes
}

func (o *Ops) serverCancel(ctx context.Context, who Caller, _ none) (Notes, error) {
	_, err := o.submit(ctx, who, Preview{}, fleet.View.Cancel)
	return Notes{}, err
}

type serverRecreation struct {
	ID    GroupID `syntax:"gid" json:"id" doc:"Group"`
	Force bool    `syntax:"FORCE" json:"force" doc:"Confirm that all keys of the group are lost"`
}

func (o *Ops) serverRecreate(ctx context.Context, who Caller, r serverRecreation) (Planned, error) {
	if !r.Force {
		return Planned{}, operation.Refuse(topology.CodeBadArg, fmt.Sprintf("confirm with CODIS.SERVER RECREATE %d FORCE", r.ID), "group %d would continue without its keys", r.ID)
	}
	return o.submit(ctx, who, Preview{}, func(v fleet.View) (fleet.Change, error) { return v.Recreate(int(r.ID)) })
}

func (o *Ops) serverConfigGet(_ context.Context, _ Caller, r configGet) (Settings, error) {
	config := o.cfg.Store.State().Fleet.Config
	return matchSettings(r.Pattern, topology.ServerSettings(), func(d topology.Setting) string { return cmp.Or(config[d.Name], d.Default) })
}

type serverSetting struct {
	Name  string `syntax:"name" json:"name" doc:"Setting, as in redis.conf"`
	Value string `syntax:"value" json:"value"`
	Force bool   `syntax:"[FORCE]" json:"force" doc:"Accept a maxmemory below the current usage, which evicts keys or rejects writes"`
}

func (o *Ops) serverConfigSet(ctx context.Context, who Caller, r serverSetting) (Notes, error) {
	if o.cfg.Fleet == nil {
		return Notes{}, fleet.ErrUnmanaged
	}
	setting := topology.SettingSet{Name: strings.ToLower(r.Name), Value: strings.ToLower(r.Value)}
	for _, d := range topology.ServerSettings() {
		if d.Name == setting.Name {
			setting.Value = d.Normal(setting.Value)
		}
	}
	notes, err := o.cfg.Fleet.SetConfig(ctx, fleet.ConfigChange{SettingSet: setting, Force: r.Force, Who: who.Name})
	return Notes{Notes: notes}, err
}

type nodeDrain struct {
	ID    string `syntax:"id" json:"id" doc:"Node"`
	All   bool   `syntax:"[ALL]" json:"all" doc:"Move all of its servers to other nodes, and delete their directories"`
	Force bool   `syntax:"[FORCE]" json:"force" doc:"Start even if the other nodes lack the room to complete the drain"`
	Preview
}

func (o *Ops) nodeDrain(ctx context.Context, who Caller, r nodeDrain) (Planned, error) {
	if err := o.knownNode(r.ID); err != nil {
		return Planned{}, err
	}
	p, err := o.submit(ctx, who, r.Preview, func(v fleet.View) (fleet.Change, error) {
		return v.Drain(fleet.Drain{Node: r.ID, All: r.All, Force: r.Force})
	})
	if p.Task = nil; err == nil {
		if loss := o.journalLoss(ctx, r.ID); loss != "" {
			p.Notes = List[string]{"warning: " + loss + "; to keep them, remove the node only after journal-max-age"}
		}
	}
	return p, err
}

type nodeUndrain struct {
	ID string `syntax:"id" json:"id" doc:"Node"`
}

func (o *Ops) nodeUndrain(ctx context.Context, who Caller, r nodeUndrain) (Notes, error) {
	if err := o.knownNode(r.ID); err != nil {
		return Notes{}, err
	}
	_, err := o.submit(ctx, who, Preview{}, func(v fleet.View) (fleet.Change, error) { return v.Undrain(r.ID) })
	return Notes{}, err
}

// checkVacant returns an error if a node must not be removed, because its servers are in use or may hold the only copy of a group's
// data.
func (o *Ops) checkVacant(node string) error {
	s, health := o.cfg.Store.State(), o.cfg.Health()
	for _, m := range s.Fleet.Servers {
		if m.Node == node && m.Phase == topology.ServerMember && (health[m.Addr].State.Alive() || s.Groups[m.Group].Master == m.Addr) {
			return operation.Refuse(topology.CodeBusy, fmt.Sprintf("run CODIS.NODE DRAIN %s ALL first, or use FORCE to leave its servers unsupervised", node),
				"node %s runs server %s of group %d", node, m.Addr, m.Group)
		}
	}
	return nil
}
