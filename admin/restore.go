package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"codis/admin/fleet"
	"codis/admin/fleet/plan"
	"codis/admin/fleet/supervisor"
	"codis/admin/internal/backend"
	"codis/admin/internal/operation"
	"codis/raftstore/topology"
	"codis/router/acl"
	"codis/router/secure"
)

// restoreOperations returns the operations with which `codis restore` restores onto managed servers.
func restoreOperations() []Operation {
	return []Operation{{
		Name: "CODIS.RESTORE", Sub: "BEGIN", Admin: true, Takes: TakesServers, Do: operation.Change((*Ops).restoreBegin),
		Help: "Start empty managed servers, for codis restore",
	}, {
		Name: "CODIS.RESTORE", Sub: "STATUS", Admin: true, Leader: true, Do: operation.Read((*Ops).restoreStatus),
		Help: "List the servers of a restore, for codis restore",
	}, {
		Name: "CODIS.RESTORE", Sub: "COMMIT", Admin: true, Takes: TakesServers, Do: operation.Change((*Ops).restoreCommit),
		Help: "Serve the data that codis restore has loaded",
	}, {
		Name: "CODIS.RESTORE", Sub: "CANCEL", Admin: true, Takes: TakesServers, Do: operation.Change((*Ops).restoreCancel),
		Help: "Remove the servers of an unfinished restore, as codis restore does after a failure",
	}}
}

// RestorePlan describes the cluster that a restore creates.
type RestorePlan struct {
	Groups         []int                `json:"groups"`
	Replicas       int                  `json:"replicas"`
	Databases      int                  `json:"databases"`
	Slots          []topology.SlotRange `json:"slots"`
	Rules          []topology.Rule      `json:"rules"`
	Users          []User               `json:"users"`
	Settings       map[string]string    `json:"settings"`
	ServerSettings map[string]string    `json:"server_settings"`
	// RunIDs identifies the processes that hold the verified data, by address. Only COMMIT reads it.
	RunIDs map[string]string `json:"run_ids,omitempty"`
}

// MaxRestoreDatabases bounds the databases of restored managed servers. Redis allocates all of them when it starts.
const MaxRestoreDatabases = 1 << 14

func parseRestorePlan(text Document) (p RestorePlan, err error) {
	if err := json.Unmarshal([]byte(text), &p); err != nil {
		return p, operation.BadArg("cannot parse the restore plan: %v", err)
	}
	if len(p.Groups) < 1 || len(p.Groups) > topology.MaxGroupID || p.Replicas < 0 || p.Replicas > maxReplicas || p.Databases < 1 {
		return p, operation.BadArg("a restore needs at least one group and one database, and 0 to %d replicas", maxReplicas)
	}
	if p.Databases > MaxRestoreDatabases {
		return p, operation.BadArg("managed servers can have at most %d databases, of which clients can use %d", MaxRestoreDatabases, topology.MaxDatabases)
	}
	return p, nil
}

// isTLSSetting reports whether a setting belongs to backend-tls. These depend on the machines, and must be set before servers start.
func isTLSSetting(name string) bool { return strings.HasPrefix(name, "backend-tls") }

// done returns the command that completes the restore, without its groups.
func (p RestorePlan) done(s *topology.State, task uint64) topology.RestoreDone {
	done := topology.RestoreDone{Task: task, Rules: p.Rules, Slots: p.Slots}
	if s.Format >= topology.RuleKindsFormat {
		p.Settings = topology.Settings(p.Settings).WithFormerDefaults()
	}
	for _, name := range sortedKeys(p.Settings) {
		if !isTLSSetting(name) && !topology.IsBackupDestination(name) && name != "backend-user" && name != "backend-password" { // managed servers have their own password
			done.Settings = append(done.Settings, topology.SettingSet{Name: name, Value: p.Settings[name]})
		}
	}
	for _, user := range p.Users {
		done.Users = append(done.Users, topology.UserSet{Name: user.Name, Rules: user.Rules, Was: s.Users[user.Name]})
	}
	return done
}

// check applies the whole restore to a copy of the state, so that it cannot fail for an invalid setting after hours of loading.
func (p RestorePlan) check(s *topology.State, begin topology.LayoutSet) error {
	for _, user := range p.Users {
		if _, err := acl.Parse(user.Name, user.Rules); err != nil || (userSet{Name: user.Name}).Validate() != nil {
			return operation.BadArg("user %s of the backup has an invalid name or invalid rules", operation.Quote(user.Name))
		}
	}
	done := p.done(s, begin.Layout.Task.ID)
	for i, id := range p.Groups {
		done.Groups = append(done.Groups, topology.GroupAdd{ID: id, Servers: []topology.Server{{Addr: fmt.Sprint("planned:", i+1)}}})
	}
	for _, body := range []topology.Body{begin, done} {
		c := topology.Command{Body: body}
		if _, err := c.Encode(); err != nil {
			return operation.BadArg("%v", err)
		}
		var outcome topology.Outcome
		if s, outcome = topology.Apply(s, s.Epoch+1, c); outcome.Err() != nil {
			return outcome.Err()
		}
	}
	if durability := s.Settings.Int("durability-replicas"); p.Replicas < durability {
		return operation.Refuse(topology.CodeBadArg, "raise --replicas, or lower that setting in the backup's cluster.json", "durability-replicas requires at least %d replicas", durability)
	}
	return nil
}

// tlsSettings returns the changes to the backend-tls settings. A cluster that has any of them keeps them. Otherwise it gets those
// of the backup, adapted to the nodes' files.
func (p RestorePlan) tlsSettings(v fleet.View, done *Notes) (changes []topology.SettingSet, err error) {
	const setTLSFirst = "first set backend-tls and backend-tls-ca-cert-file on this cluster"
	settings := maps.Clone(p.Settings)
	if slices.ContainsFunc(sortedKeys(v.State.Settings), isTLSSetting) || topology.Settings(settings).Text("backend-tls") == "no" {
		return nil, nil
	}
	var without, authorities []string
	for _, node := range sortedKeys(v.Reports) {
		if files := v.Reports[node].TLS; files.Cert != "" {
			authorities = append(authorities, cmp.Or(files.CA, settings["backend-tls-ca-cert-file"]))
		} else if v.Reports[node].Capacity > 0 {
			without = append(without, node)
		}
	}
	switch {
	case authorities == nil:
		done.Addf("warning: the backup's cluster used backend-tls, but these nodes have no --tls-cert-file, so their servers run without TLS")
		return nil, nil
	case without != nil && settings["backend-tls"] == "yes":
		return nil, operation.Refuse(topology.CodeBadArg, "start all nodes with --tls-cert-file, --tls-key-file and --tls-ca-cert-file",
			"the backup has backend-tls yes, but node %s has no certificate for its servers", without[0])
	case slices.Contains(authorities, ""):
		return nil, operation.Refuse(topology.CodeBadArg, setTLSFirst, "the backup's cluster used backend-tls, but a node has no CA certificate for its servers")
	case len(slices.Compact(authorities)) == 1: // replicas verify their masters with this file, so it is valid for every server
		settings["backend-tls-ca-cert-file"] = authorities[0]
	}
	files := secure.ToServers(topology.Settings(settings).Text).Files
	if err := (secure.Client{On: true, Files: secure.Files{CA: files.CA}}).Check(); err != nil {
		return nil, operation.Refuse(topology.CodeBadArg, setTLSFirst, "the backup's backend-tls-ca-cert-file is unusable: %v", err)
	}
	if (secure.Client{On: true, Files: files}).Check() != nil { // managed servers require no client certificate
		delete(settings, "backend-tls-cert-file")
		delete(settings, "backend-tls-key-file")
	}
	for _, name := range sortedKeys(settings) {
		if isTLSSetting(name) {
			changes = append(changes, topology.SettingSet{Name: name, Value: settings[name]})
		}
	}
	return changes, nil
}

type restoreBegin struct {
	Plan Document `syntax:"json" json:"-" doc:"Layout, settings and users to restore"`
	Preview
}

// RestoreBegun is the reply to CODIS.RESTORE BEGIN.
type RestoreBegun struct {
	operation.Named
	Task  uint64       `json:"task"`
	Notes List[string] `json:"notes"`
}

func (o *Ops) restoreBegin(ctx context.Context, who Caller, r restoreBegin) (begun RestoreBegun, err error) {
	p, err := parseRestorePlan(r.Plan)
	if err != nil {
		return begun, err
	}
	if o.cfg.Fleet == nil || o.cfg.Store.State().Format < topology.FleetFormat {
		return begun, fleet.ErrUnmanaged
	}
	var done Notes
	var tls []topology.SettingSet
	request := func(v fleet.View) (change fleet.Change, err error) {
		if err := checkRestorable(v); err != nil {
			return change, err
		}
		if !r.DryRun && v.State.Fleet.Task.Restoring() && o.cfg.Fleet.RestoreAttended() {
			return change, operation.Refuse(topology.CodeExists, "wait for it, or stop it with CODIS.SERVER CANCEL", "another restore is in progress")
		}
		done = Notes{}
		if tls, err = p.tlsSettings(v, &done); err != nil {
			return change, err
		}
		for _, name := range sortedKeys(p.ServerSettings) {
			if own, set := v.State.Fleet.Config[name]; set && own != p.ServerSettings[name] {
				done.Addf("server setting %s stays %s, as set in this cluster; the backup has %s", name, own, p.ServerSettings[name])
			}
		}
		if change, err = v.Restore(fleet.Restore{Groups: p.Groups, Replicas: p.Replicas, Databases: p.Databases, Config: p.ServerSettings}); err != nil {
			return change, err
		}
		return change, p.check(v.State, change.LayoutSet)
	}
	if _, err := o.cfg.Fleet.Preview(ctx, request); err != nil || r.DryRun {
		return begun, err
	}
	if tls != nil {
		if err := o.propose(ctx, who, topology.SetAll(tls)); err != nil {
			return begun, err
		}
	}
	change, err := o.cfg.Fleet.Submit(ctx, who.Name, request)
	if err == nil {
		o.cfg.Fleet.AttendRestore()
	}
	return RestoreBegun{Task: change.Layout.Task.ID, Notes: done.Notes}, err
}

// checkRestorable returns fleet.ErrUnmanaged if no node offers servers, and another error if the cluster is in use.
func checkRestorable(v fleet.View) error {
	const hint = "a restore needs new nodes with empty data directories, without CODIS.SCALE; nothing was changed"
	switch task := v.State.Fleet.Task; {
	case !slices.ContainsFunc(v.Machines(), func(node string) bool { return v.Reports[node].Capacity > 0 }):
		return fleet.ErrUnmanaged
	case len(v.State.Groups) > 0 && task.Kind == topology.TaskRestore && task.State == topology.JobDone:
		return operation.Refuse(topology.CodeBusy, hint, "the cluster already serves the data of a completed restore")
	case len(v.State.Groups) > 0:
		return operation.Refuse(topology.CodeBusy, hint, "the cluster has %d groups", len(v.State.Groups))
	}
	return v.State.Admit(topology.Command{Body: topology.RestoreDone{}})
}

// restoreID is the ID of a restore's task.
type restoreID uint64

func (id *restoreID) ParseArg(arg string) error {
	n, err := strconv.ParseUint(arg, 10, 64)
	if err != nil {
		return operation.BadArg("%s is not a task ID", operation.Quote(arg))
	}
	*id = restoreID(n)
	return nil
}

// check returns an error unless the restore is running or done.
func (id restoreID) check(s *topology.State) error {
	switch t := s.Fleet.Task; {
	case t.ID != uint64(id) || t.Kind != topology.TaskRestore:
		return operation.Refuse(topology.CodeNoJob, "", "another task has replaced the restore")
	case !t.Running() && t.State != topology.JobDone:
		return operation.Refuse(topology.CodeNoJob, "", "%s", strings.TrimSuffix(fmt.Sprintf("restore %s: %s", t.State, t.Reason), ": "))
	}
	return nil
}

type restoreTask struct {
	Task restoreID `syntax:"task" json:"task" doc:"ID from BEGIN"`
}

// RestoreStatus is the reply to CODIS.RESTORE STATUS.
type RestoreStatus struct {
	operation.Named
	Done bool `json:"done"`
	// Servers is empty until all have started. Each group's master comes first.
	Servers  List[ManagedServer] `json:"servers"`
	Activity List[string]        `json:"activity"`
	// CertFile and KeyFile are the paths of a node's TLS files.
	CertFile string `json:"cert_file"`
	KeyFile  string `json:"key_file"`
}

func (o *Ops) restoreStatus(_ context.Context, _ Caller, r restoreTask) (status RestoreStatus, err error) {
	if o.cfg.Fleet == nil {
		return status, fleet.ErrUnmanaged
	}
	v := o.cfg.Fleet.View()
	if !o.cfg.Store.IsLeader() || v.State.Epoch <= uint64(r.Task) { // a new leader may not have applied BEGIN yet
		return RestoreStatus{Activity: []string{"waiting for a leader"}}, nil
	}
	if err := r.Task.check(v.State); err != nil {
		return status, err
	}
	o.cfg.Fleet.AttendRestore()
	for _, p := range v.State.Fleet.Task.Places {
		m, created := fleet.RestoreServer(v.State, p)
		if !created || v.Condition(m) != plan.Started {
			return RestoreStatus{Activity: o.cfg.Fleet.Progress().Activity}, nil
		}
		status.Servers = append(status.Servers, managedServerOf(v, m))
		status.CertFile, status.KeyFile = v.Reports[p.Node].TLS.Cert, v.Reports[p.Node].TLS.Key
	}
	status.Done = !v.State.Fleet.Task.Running()
	return status, nil
}

type restoreCommit struct {
	Task restoreID `syntax:"task" json:"task" doc:"ID from BEGIN"`
	Plan Document  `syntax:"json" json:"-" doc:"As for BEGIN, with the run IDs of the loaded servers"`
}

// restoreCommit creates the groups, and everything else in the plan. It can be repeated.
func (o *Ops) restoreCommit(ctx context.Context, who Caller, r restoreCommit) (Notes, error) {
	s := o.cfg.Store.State()
	p, err := parseRestorePlan(r.Plan)
	if err != nil {
		return Notes{}, err
	}
	if err := r.Task.check(s); err != nil || !s.Fleet.Task.Running() {
		return Notes{}, err
	}
	done, groups := p.done(s, uint64(r.Task)), map[int]*backend.Attacher{}
	for _, place := range s.Fleet.Task.Places {
		m, created := fleet.RestoreServer(s, place)
		if !created {
			return Notes{}, operation.Refuse(operation.CodeServer, "", "group %d has no server on node %s", place.Group, place.Node)
		}
		if groups[m.Group] == nil {
			groups[m.Group] = &backend.Attacher{Redis: o.cfg.Redis, State: s, Auth: new(supervisor.Target(s, m).Auth)}
		}
		a := groups[m.Group]
		if err := a.Add(ctx, m.Addr); err != nil {
			return Notes{}, err
		}
		if added := a.Members[len(a.Members)-1]; added.Facts.RunID != p.RunIDs[m.Addr] || added.Reconfigure {
			return Notes{}, operation.Refuse(operation.CodeServer, "", "server %s has restarted or was reconfigured since it was loaded", m.Addr)
		}
	}
	for _, id := range sortedKeys(groups) {
		done.Groups = append(done.Groups, topology.GroupAdd{ID: id, Servers: groups[id].Servers(), Auth: groups[id].Auth})
	}
	if err := o.propose(ctx, who, done); err != nil {
		return Notes{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, o.cfg.Timeout)
	defer cancel()
	_, _ = o.cfg.Store.Barrier(ctx, o.cfg.Store.State().Epoch) // so that every node serves the data when the command returns
	return Notes{}, nil
}

// restoreCancel ends a restore unless it has already ended, and reports whether it is done.
func (o *Ops) restoreCancel(ctx context.Context, who Caller, r restoreTask) (status RestoreStatus, err error) {
	_, err = o.submit(ctx, who, Preview{}, func(v fleet.View) (fleet.Change, error) {
		live := r.Task.check(v.State) == nil
		if status.Done = live && !v.State.Fleet.Task.Running(); live && !status.Done {
			return v.Cancel()
		}
		// Commit the unchanged layout, which proves that this node's state is current.
		return fleet.Change{LayoutSet: topology.LayoutSet{Layout: v.State.Fleet.Layout}}, nil
	})
	return status, err
}
