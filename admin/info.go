package admin

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode"

	"codis/admin/internal/operation"
	"codis/admin/internal/warning"
	"codis/raftstore"
	"codis/raftstore/topology"
)

func infoOperations() []Operation {
	return []Operation{{
		Name: "CODIS.INFO", HTTP: "overview GET /overview", Do: operation.Read((*Ops).overview),
		Help:     "Show cluster health, warnings and recent events",
		About:    "Shows the queried node's view. Exits with 0 regardless of the cluster's health.",
		Examples: []string{"codis info", "codis info --json"},
	}}
}

type infoRequest struct {
	Local bool `syntax:"[LOCAL]" json:"local" doc:"Do not query the leader, like INFO"`
}

// Overview is one node's summary of the cluster, the result of CODIS.INFO.
type Overview struct {
	ClusterID    string        `json:"cluster_id"`
	NodeID       string        `json:"node_id" doc:"The queried node"`
	Version      string        `json:"version"`
	LeaderID     Text          `json:"leader_id"`
	LeaderHTTP   Text          `json:"leader_http" doc:"The leader's HTTP address"`
	Epoch        uint64        `json:"epoch" doc:"Topology epoch of the queried node"`
	Health       string        `json:"health" enum:"ok,degraded,critical,down"`
	Warnings     List[Warning] `json:"warnings" doc:"Most severe first"`
	LeaseLeftMS  *int64        `json:"lease_left_ms" doc:"How long this node may serve unless its lease is renewed"`
	OnQuorumLoss string        `json:"on_quorum_loss" doc:"Behavior after the lease expires"`
	Counts       Counts        `json:"counts"`
	Totals       *Totals       `json:"totals" doc:"Metrics summed over all nodes; percentiles are from the slowest node"`
	At           int64         `json:"at" doc:"Unix milliseconds"`

	Headroom   Headroom              `json:"headroom" doc:"The group and the node that will be full first, or else the fullest"`
	Running    List[Work]            `json:"running" doc:"Jobs, tasks, rotations and promotions in progress"`
	Recent     List[topology.Change] `json:"recent" doc:"Recent changes and the last failover, newest first"`
	Raft       Raft                  `json:"raft" doc:"Raft status of the queried node"`
	Backup     *topology.Backup      `json:"backup,omitempty" doc:"Last verified backup, if any"`
	NextBackup *int64                `json:"next_backup,omitempty" doc:"When the next scheduled backup is due, in Unix milliseconds"`
	// text formats the overview like Redis's INFO. It runs after the overview has been redacted.
	text func(Overview) []byte
}

// Raft is a node's Raft status.
type Raft struct {
	Role          string `json:"role" enum:"leader,follower,candidate,learner,stopped"`
	Term          uint64 `json:"term"`
	CommitIndex   uint64 `json:"commit_index"`
	AppliedIndex  uint64 `json:"applied_index"`
	LastContactMS *int64 `json:"last_contact_ms" doc:"Time since the last contact with the leader; null if there was none"`
}

// Counts holds the numbers of nodes, groups, servers, slots and jobs.
type Counts struct {
	Nodes         int `json:"nodes"`
	Voters        int `json:"voters"`
	Groups        int `json:"groups"`
	Servers       int `json:"servers"`
	SlotsTotal    int `json:"slots_total"`
	SlotsAssigned int `json:"slots_assigned"`
	SlotsMoving   int `json:"slots_moving"`
	JobsRunning   int `json:"jobs_running"`
}

func (v Overview) Reply() any { return v.text(v) }

// overview summarizes the cluster. A follower takes the totals and additional warnings from the leader, so every node warns about a
// node that only the leader cannot reach. If the leader is unreachable, the follower computes the totals itself.
func (o *Ops) overview(ctx context.Context, who Caller, r infoRequest) (Overview, error) {
	state, status, health, now := o.cfg.Store.State(), o.cfg.Store.Status(), o.cfg.Health(), time.Now()
	groups := groupsOf(state, health)
	v := Overview{
		ClusterID: state.ClusterID, NodeID: status.ID, Version: state.Nodes[status.ID].Version, LeaderID: Text(status.LeaderID),
		LeaderHTTP: Text(state.Nodes[status.LeaderID].HTTPAddr), Epoch: state.Epoch, LeaseLeftMS: new(int64),
		OnQuorumLoss: state.Settings.Text("on-quorum-loss"), At: now.UnixMilli(), Running: o.running(state), Recent: recent(state),
		Counts: Counts{Nodes: len(state.Nodes), Voters: len(status.Voters), Groups: len(groups), SlotsTotal: topology.SlotCount,
			SlotsAssigned: topology.SlotCount - state.Unassigned()},
		Warnings: o.warnings(state, status, health, now),
	}
	v.Backup, v.NextBackup, v.Headroom = orNull(state.LastBackup()), nextBackup(state), o.headroomOf(state, health)
	*v.LeaseLeftMS = status.LeaseLeft.Milliseconds()
	v.Raft = Raft{Role: string(status.Role), Term: status.Term, CommitIndex: status.CommitIndex, AppliedIndex: status.AppliedIndex, LastContactMS: known(status.LastContact.Milliseconds())}
	for _, g := range groups {
		v.Counts.Servers += len(g.Servers)
	}
	for _, slot := range state.Shown() {
		if slot.Target != 0 {
			v.Counts.SlotsMoving++
		}
	}
	var jobs []Job
	for _, id := range sortedKeys(state.Jobs) {
		if j := state.Jobs[id]; !j.State.Finished() {
			jobs = append(jobs, o.jobView(j))
		}
	}
	v.Counts.JobsRunning = len(jobs)
	if !r.Local {
		var leaders Overview
		if o.queryLeaderJSON(ctx, who, "CODIS.INFO", &leaders) {
			if v.Totals = leaders.Totals; len(leaders.Running) > 0 { // an older leader sends none
				v.Running = leaders.Running
			}
			v.Headroom = cmp.Or(leaders.Headroom, v.Headroom)
			v.Warnings = warning.Merge(v.Warnings, leaders.Warnings)
		} else if nodes, err := o.nodes(ctx, Caller{forwarded: true}, none{}); err == nil {
			v.Totals = TotalsOf(nodes)
		}
		if v.Totals != nil {
			v.Totals.Keys = sumOf(groups, func(g Group) *int64 { return g.Keys })
			v.Totals.Data = sumOf(groups, func(g Group) *int64 { return g.Memory })
		}
	}
	if room := v.Headroom.Memory; room != nil && slices.ContainsFunc(v.Warnings, func(w Warning) bool { return w.Group == room.Group && warning.LacksMemory(w) }) {
		room.FullInSeconds, room.Command = nil, nil // the group's warning has a more specific remedy
	}
	warning.Link(state, v.Warnings)
	v.Health = warning.Health(v.Warnings)
	v.text = func(v Overview) []byte { return infoText(v, state, status, groups, jobs) }
	return v, nil
}

// maxRecent is the number of recent changes in the overview.
const maxRecent = 4

// recent returns the latest changes and the latest failover, newest first.
func recent(s *topology.State) (list List[topology.Change]) {
	failover := int64(0)
	for _, g := range s.Groups {
		failover = max(failover, g.FailoverAt)
	}
	for _, c := range slices.Backward(s.Digest()) {
		if len(list) < maxRecent || c.At == failover {
			list = append(list, c)
		}
	}
	return list
}

// errors sums the client error rates of this node and of the nodes that report to it.
func (o *Ops) errors(self string) List[ErrorRate] {
	reports := o.cfg.Reports()
	lists := make([][]ErrorRate, 0, len(reports)+1)
	add := func(f Figures) {
		if f.Errors != nil {
			lists = append(lists, *f.Errors)
		}
	}
	add(o.cfg.Figures())
	leases, limit := o.cfg.Store.Status().Nodes, o.cfg.Store.State().Settings.Duration("lease")
	for id, f := range reports {
		if id != self && leases[id].Age <= limit { // ignore the stale report of a dead node
			add(f)
		}
	}
	return SumErrors(lists...)
}

// certificates returns when the certificates of this node, and of the nodes that report to it, expire.
func (o *Ops) certificates(self string) map[string]time.Time {
	figures, all := map[string]Figures{}, map[string]time.Time{}
	maps.Copy(figures, o.cfg.Reports())
	figures[self] = o.cfg.Figures()
	for id, f := range figures {
		if f.CertificateExpiresAt != nil {
			all[id] = time.UnixMilli(*f.CertificateExpiresAt)
		}
	}
	return all
}

func (o *Ops) nodeReports() map[string]NodeReport {
	if o.cfg.NodeReports == nil {
		return nil
	}
	return o.cfg.NodeReports()
}

func errorsByNode(source func() map[string]string) map[string]string {
	if source == nil {
		return nil
	}
	return source()
}

// sumOf sums a metric over all groups. It returns nil if any value is unknown.
func sumOf(groups []Group, metric func(Group) *int64) *int64 {
	var sum int64
	for _, g := range groups {
		n := metric(g)
		if n == nil {
			return nil
		}
		sum += *n
	}
	return &sum
}

// infoText formats the overview like Redis's INFO, with one numbered line per list element. The router appends the text to its own
// INFO reply, so every field has the prefix codis_ to avoid collisions. Section titles contain no spaces, which the Lua client
// cannot parse.
func infoText(v Overview, state *topology.State, status raftstore.Status, groups []Group, jobs []Job) []byte {
	var text []byte
	section := func(title string) {
		if text != nil {
			text = append(text, "\r\n"...)
		}
		text = fmt.Appendf(text, "# Codis%s\r\n", title)
	}
	line := func(name string, value any) {
		text = fmt.Appendf(text, "codis_%s:%s\r\n", name, infoValue(fmt.Sprint(value)))
	}
	section("Cluster")
	line("cluster_id", v.ClusterID)
	line("epoch", v.Epoch)
	line("health", v.Health)
	line("warnings", len(v.Warnings))
	for n, w := range v.Warnings {
		line(fmt.Sprint("warning_", n+1), string(w.Level)+" "+w.Code+" "+w.Text)
	}
	if b := v.Backup; b != nil {
		line("backup_age_seconds", max(0, v.At-b.At)/1000)
	}
	section("Node")
	node := state.Nodes[status.ID]
	line("node_id", status.ID)
	line("version", node.Version)
	line("addr", node.Addr)
	line("peer_addr", node.PeerAddr)
	line("http_addr", node.HTTPAddr)
	line("zone", node.Zone)
	section("Raft")
	line("joined", map[bool]string{true: "yes", false: "no"}[status.Joined])
	line("role", status.Role)
	line("leader_id", status.LeaderID)
	line("leader_addr", status.LeaderAddr)
	line("term", status.Term)
	line("commit_index", status.CommitIndex)
	line("applied_index", status.AppliedIndex)
	line("voters", strings.Join(sorted(status.Voters), ","))
	line("nonvoters", strings.Join(sorted(status.Nonvoters), ","))
	line("last_contact_ms", max(-1, status.LastContact.Milliseconds()))
	section("Lease")
	line("lease_left_ms", *v.LeaseLeftMS)
	line("on_quorum_loss", v.OnQuorumLoss)
	section("Slots")
	line("slots_total", topology.SlotCount)
	line("slots_assigned", v.Counts.SlotsAssigned)
	line("slots_unassigned", topology.SlotCount-v.Counts.SlotsAssigned)
	section("Groups")
	line("groups", len(groups))
	for _, g := range groups {
		line(fmt.Sprint("group_", g.ID), fmt.Sprintf("master=%s,replicas=%d,slots=%d,epoch=%d", g.Master, len(g.Servers)-1, g.Slots, g.Epoch))
	}
	section("Jobs")
	for n, w := range v.Running {
		line(fmt.Sprint("running_", n+1), w)
	}
	line("jobs", len(jobs))
	for _, j := range jobs {
		line(fmt.Sprint("job_", j.ID), fmt.Sprintf("kind=%s,state=%s,slots_done=%d,slots_total=%d,keys=%d", j.Kind, j.State, j.SlotsDone, j.SlotsTotal, j.Keys))
	}
	if v.Totals != nil {
		section("Clients")
		rate := func(name string, perSecond *float64) {
			if perSecond != nil {
				line(name, fmt.Sprintf("%.2f", *perSecond))
			}
		}
		rate("ops_per_second", v.Totals.OpsPerSecond)
		rate("errors_per_second", v.Totals.ErrorsPerSecond)
		for n, e := range v.Totals.Errors {
			line(fmt.Sprint("error_", n+1), fmt.Sprintf("code=%s,group=%d,per_second=%.2f", e.Code, warning.GroupOrZero(e), e.PerSecond))
		}
	}
	return text
}

// infoValue returns text in a form that every client's INFO parser accepts. Parsers decode the reply as UTF-8, and some also end a line at other
// control characters and at Unicode's separators. redis-py takes a value with a comma and an equals sign for a list of name=value pairs, and
// fails unless each item is one.
func infoValue(text string) string {
	text = strings.Map(func(r rune) rune { // Map also replaces invalid UTF-8
		if unicode.In(r, unicode.Cc, unicode.Zl, unicode.Zp) {
			return ' '
		}
		return r
	}, operation.OneLine(text))
	if strings.Contains(text, "=") && slices.ContainsFunc(strings.Split(text, ","), func(item string) bool { return !strings.Contains(item, "=") }) {
		return strings.ReplaceAll(text, ",", ";")
	}
	return text
}

// orNull returns a pointer to v, or nil if v is the zero value.
func orNull[T comparable](v T) *T {
	var zero T
	if v == zero {
		return nil
	}
	return &v
}

// known returns a pointer to n, or nil if n is negative, which means unknown.
func known[T int | int64](n T) *int64 {
	if n < 0 {
		return nil
	}
	number := int64(n)
	return &number
}
