// Package warning derives operator warnings and cluster health from an Observation. It does no I/O.
package warning

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"codis/admin/internal/operation"
	"codis/migrate/failover"
	"codis/migrate/probe"
	"codis/raftstore"
	"codis/raftstore/topology"
)

// Level is a warning's severity.
type Level string

const (
	// LevelNotice: everything is served, but something is less safe than it could be.
	LevelNotice Level = "notice"
	// LevelDegraded: everything is served, but redundancy is reduced or changes are impossible.
	LevelDegraded Level = "degraded"
	// LevelCritical: some keys are unavailable, or data is at risk.
	LevelCritical Level = "critical"
	// LevelDown: no key is served.
	LevelDown Level = "down"
)

// rank orders levels by severity. A level from a newer version counts as degraded.
func (l Level) rank() int {
	switch l {
	case LevelNotice:
		return 0
	case LevelCritical:
		return 2
	case LevelDown:
		return 3
	}
	return 1
}

// Warning is one thing that an operator should know.
type Warning struct {
	Level Level  `json:"level" enum:"notice,degraded,critical,down" doc:"Severity. degraded: changes are impossible or redundancy is reduced; critical: some keys are unavailable; down: all keys are unavailable"`
	Code  string `json:"code" doc:"Stable identifier"`
	Text  string `json:"text" doc:"The problem and how to fix it"`
	// Machine lets the dashboard show one alert per failed machine.
	Machine string `json:"machine,omitempty" doc:"Node ID or host of the unreachable machine that causes the warning"`
}

// subject identifies a warning without the details that differ between nodes.
func (w Warning) subject() string {
	text, _, _ := strings.Cut(w.Text, ";")
	text, _, _ = strings.Cut(text, " (")
	return w.Code + " " + text
}

// Brief returns only the problem and its fix.
func (w Warning) Brief() string {
	parts := clauses(w.Text)
	what := parts[0]
	if open := strings.Index(what, " ("); open >= 0 { // of a remark, too, the first part is enough
		if from, to := strings.Index(what[open:], "; "), strings.LastIndex(what, ")"); from >= 0 && to > open+from {
			what = what[:open+from] + what[to:]
		}
	}
	if len(parts) > 1 {
		what += "; " + parts[len(parts)-1]
	}
	return what
}

// clauses splits text at semicolons outside parentheses.
func clauses(text string) []string {
	depth := 0
	for at, c := range text {
		switch c {
		case '(':
			depth++
		case ')':
			depth--
		case ';':
			if depth <= 0 && strings.HasPrefix(text[at:], "; ") {
				return append([]string{text[:at]}, clauses(text[at+2:])...)
			}
		}
	}
	return []string{text}
}

// Observation is all that warnings are derived from.
type Observation struct {
	State  *topology.State
	Status raftstore.Status
	// Servers is by address. The state of a server that is missing is unknown.
	Servers map[string]probe.Health
	// PeerSecret says that the peer port is protected by a cluster secret.
	PeerSecret bool
	// Prospects say by group ID whether a replica would be promoted; may be nil.
	Prospects map[int]failover.Prospect
	// Alarms are those of the groups. Only the leader has them.
	Alarms []failover.Alarm
	// Errors are this node's client error rates, or all nodes' on the leader.
	Errors []ErrorRate
	// TLSErrors says by node ID why its backend TLS files are unusable; empty if they are valid.
	TLSErrors map[string]string
	// Fleet are the warnings about server placement and managed servers.
	Fleet []Warning
	// Held is the pause duration of each batch, by epoch.
	Held map[uint64]time.Duration
}

// silentAfter is how long the leader must have been silent before there is a warning.
const silentAfter = 5 * time.Second

// Derive returns the warnings of an observation, most severe first.
func Derive(obs Observation) []Warning {
	w := &collector{outages: outagesOf(obs)}
	w.raft(obs)
	w.nodes(obs)
	w.leases(obs)
	w.backendTLS(obs)
	w.protection(obs.State)
	w.jobs(obs)
	w.slots(obs.State)
	w.groups(obs)
	w.alarms(obs)
	w.list = append(w.list, obs.Fleet...)
	w.refusals(obs)
	w.suggestions(obs.State)
	if !obs.PeerSecret {
		w.add(LevelNotice, "no-secret", "the peer port has no secret, so all nodes must run on this machine; start every node with the same --secret")
	}
	sortWarnings(w.list)
	return w.list
}

// Merge adds the warnings that only the leader has, and sorts the result.
func Merge(local, leader []Warning) []Warning {
	for _, w := range leader {
		if at := slices.IndexFunc(local, func(own Warning) bool { return own.subject() == w.subject() }); at < 0 {
			local = append(local, w)
		} else if w.Machine != "" { // only the leader knows which nodes are unreachable
			local[at].Machine = w.Machine
		}
	}
	sortWarnings(local)
	return local
}

// sortWarnings puts the worst first.
func sortWarnings(list []Warning) {
	slices.SortStableFunc(list, func(a, b Warning) int { return b.Level.rank() - a.Level.rank() })
}

// Health summarizes sorted warnings as ok, degraded, critical or down.
func Health(warnings []Warning) string {
	if len(warnings) == 0 || warnings[0].Level == LevelNotice {
		return "ok"
	}
	return string(warnings[0].Level)
}

type collector struct {
	list    []Warning
	outages outages
}

func (w *collector) add(level Level, code, format string, args ...any) {
	w.list = append(w.list, Warning{Level: level, Code: code, Text: fmt.Sprintf(format, args...)})
}

// raft warns about the quorum as this node sees it.
func (w *collector) raft(obs Observation) {
	st := obs.Status
	if st.Removed {
		w.add(LevelDegraded, "removed", "node %s was removed from the cluster and receives no topology updates; stop it", st.ID)
	} else if !st.Joined {
		w.add(LevelDegraded, "joining", "node %s is not a member yet, so its topology may be stale or empty; its log shows what it is waiting for", st.ID)
	}
	if st.DiskError != nil {
		w.disk(st.ID, st.DiskError.Error())
	}
	if format := obs.State.Format; obs.State.ClusterID != "" && format < topology.StateFormat {
		w.add(LevelNotice, "upgrade", "the cluster uses storage format %d, and this node supports %d: new features become available once every node is upgraded; CODIS.NODES shows their versions", format, topology.StateFormat)
	}
	if st.LeaderID == "" {
		level := LevelDegraded
		if st.Joined && st.LeaseLeft <= 0 && obs.State.Settings.Text("on-quorum-loss") != "serve" {
			level = LevelCritical // why the node has no lease, which is told next
		}
		w.add(level, "no-leader", "there is no leader: changes are impossible, and nodes stop serving data when their leases expire (setting on-quorum-loss); %s", LeaderHint(st))
	} else if st.LastContact > silentAfter {
		w.add(LevelDegraded, "leader-silent", "node %s has had no contact with the leader %s for %s, so its topology may be stale; check the network between their peer ports",
			st.ID, st.LeaderID, st.LastContact.Round(time.Second))
	}
	w.unconfirmed(obs)
	switch voters := len(st.Voters); {
	case voters == 1:
		w.add(LevelNotice, "voters-few", "there is only one voter: losing its disk loses the topology; for high availability, add two nodes with codis start --join")
	case voters == 2:
		w.add(LevelNotice, "voters-few", "there are only 2 voters: if either fails, quorum is lost; add a third node with codis start --join")
	case voters > 0 && voters%2 == 0:
		w.add(LevelNotice, "voters-even", "the number of voters is even: %d voters tolerate the loss of %d, the same as %d; add or remove a node", voters, (voters-1)/2, voters-1)
	}
	if len(st.Voters) < topology.MaxVoters && len(st.Nonvoters) > 0 {
		w.add(LevelNotice, "nonvoters", "not voting yet: %s; they become voters when they have caught up", strings.Join(slices.Sorted(slices.Values(st.Nonvoters)), ", "))
	}
}

// LeaderHint explains how to restore a quorum, and names the missing voters.
func LeaderHint(st raftstore.Status) string {
	if st.DiskError != nil {
		return fmt.Sprintf("node %s cannot write to its disk (%v): free some space", st.ID, st.DiskError)
	}
	if len(st.Voters) == 0 {
		return "start the other nodes"
	}
	missing := ""
	for _, l := range st.Laggards {
		missing += "; " + laggard(l)
	}
	return fmt.Sprintf("a majority (%d of %d) of the voters %s must be running and reach each other's peer ports%s; if they are permanently lost, see codis recover --help",
		len(st.Voters)/2+1, len(st.Voters), strings.Join(slices.Sorted(slices.Values(st.Voters)), ", "), missing)
}

// faultTolerance returns how many more voters can fail without losing quorum.
func faultTolerance(st raftstore.Status) int {
	answer := 0
	for _, id := range st.Voters {
		if !slices.Contains(st.Unreachable, id) {
			answer++
		}
	}
	return answer - (len(st.Voters)/2 + 1)
}

// nodes warns about unreachable members and mixed versions.
func (w *collector) nodes(obs Observation) {
	for _, id := range slices.Sorted(slices.Values(obs.Status.Unreachable)) {
		if reportsDisk(obs, id) {
			continue // a stalled disk also fails heartbeats
		}
		why := ""
		for _, l := range obs.Status.Laggards {
			if l.ID == id && l.Silent {
				why = because(l.Why)
			}
		}
		hint := "restart it"
		if strings.Contains(why, "secret") {
			hint = "it is running with a different secret: restart it with the cluster's secret"
		}
		if strings.Contains(why, "disk write") {
			hint = "check its disk"
		}
		if strings.Contains(why, "another cluster") {
			hint = "if it has lost its directory, start it with an empty one, --join and --bootstrap-expect"
		}
		if slices.Contains(obs.Status.Voters, id) && faultTolerance(obs.Status) == 0 {
			hint = "one more voter failure would lose quorum; " + hint
		}
		w.add(LevelDegraded, "node-unreachable", "node %s (%s) is unreachable from the leader%s; %s, or run %s if it is permanently lost",
			id, obs.State.Nodes[id].Addr, why, hint, removeNodeHint(obs, id))
		w.attribute(w.outages.byNode[id])
	}
	versions := map[string]bool{}
	for _, n := range obs.State.Nodes {
		versions[n.Version] = true
	}
	if len(versions) > 1 {
		w.add(LevelNotice, "versions", "the nodes run different versions: %s; finish the upgrade", strings.Join(slices.Sorted(maps.Keys(versions)), ", "))
	}
}

// protection warns about members through which clients can bypass authentication.
func (w *collector) protection(s *topology.State) {
	required := s.Protection()
	for _, id := range slices.Sorted(maps.Keys(s.Nodes)) {
		n := s.Nodes[id]
		switch missing := strings.Join(n.Protection.Lacks(required), " and "); {
		case missing == "":
		case n.Protection.Waived:
			w.add(LevelNotice, "node-unprotected", "node %s (%s) lacks %s, which --allow-unprotected permits; make sure that only trusted clients reach it", id, n.Addr, missing)
		default:
			w.add(LevelCritical, "node-unprotected", "node %s (%s) lacks %s, so clients can bypass the authentication of the other nodes; configure it like them, or start it with --allow-unprotected", id, n.Addr, missing)
		}
	}
}

// backendTLS warns about nodes whose files for connections to the servers are unusable.
func (w *collector) backendTLS(obs Observation) {
	for _, id := range slices.Sorted(maps.Keys(obs.TLSErrors)) {
		if why := obs.TLSErrors[id]; why != "" {
			w.add(LevelDegraded, "backend-tls-files", "node %s cannot use its backend TLS files (%s); it keeps the last valid ones only until it restarts; fix the files on that node", id, operation.OneLine(why))
		}
	}
}

// MaxSpans limits the number of ranges in a message.
const MaxSpans = 8

// spans writes ascending slot numbers as ranges: 0-3, 7, 9-12.
func spans(slots []int) string {
	var parts []string
	for i := 0; i < len(slots); {
		if len(parts) == MaxSpans {
			parts = append(parts, "...")
			break
		}
		j := i
		for j+1 < len(slots) && slots[j+1] == slots[j]+1 {
			j++
		}
		part := strconv.Itoa(slots[i])
		if j > i {
			part += "-" + strconv.Itoa(slots[j])
		}
		parts = append(parts, part)
		i = j + 1
	}
	return strings.Join(parts, ", ")
}

// unconfirmedAfter is the commit delay that triggers a warning. It is shorter than the default lease.
const unconfirmedAfter = 3 * time.Second

// unconfirmed warns about stalled commits and failing voter disks.
func (w *collector) unconfirmed(obs Observation) {
	st := obs.Status
	if st.LeaderID == st.ID && st.Unconfirmed > unconfirmedAfter {
		who := make([]string, 0, len(st.Laggards))
		for _, l := range st.Laggards {
			who = append(who, laggard(l))
		}
		if len(who) == 0 {
			who = append(who, "check the voters' logs and disks")
		}
		w.add(LevelDegraded, "unconfirmed", "leader %s has been unable to commit to a majority (%d of %d) of the voters for %s, so changes fail and leases expire; %s",
			st.ID, len(st.Voters)/2+1, len(st.Voters), st.Unconfirmed.Round(time.Second), strings.Join(who, "; "))
	}
	if st.LeaderID != st.ID {
		return
	}
	for _, l := range st.Laggards {
		if !l.Silent && l.Why != "" && l.ID != st.ID && !reportsDisk(obs, l.ID) {
			w.disk(l.ID, l.Why)
		}
	}
}

// disk uses the same text on the node and on the leader, so that Merge shows it once.
func (w *collector) disk(id, why string) {
	w.add(LevelDegraded, "disk", "node %s cannot write its Raft log and gets no lease: %s; free some space or repair the disk, and the node recovers automatically", id, why)
}

// reportsDisk says whether another running node has reported a disk failure to this one, the leader.
func reportsDisk(obs Observation, id string) bool {
	n := obs.Status.Nodes[id]
	return id != obs.Status.ID && n.Disk != "" && n.Age <= obs.State.Settings.Duration("lease")
}

// laggard says what is wrong with a voter.
func laggard(l raftstore.Laggard) string {
	switch {
	case l.Silent && l.Why != "":
		return "node " + l.ID + " is unreachable (" + l.Why + ")"
	case l.Silent:
		return "node " + l.ID + " is unreachable"
	case l.Why != "":
		return "node " + l.ID + " cannot write to its disk (" + l.Why + ")"
	default:
		return "node " + l.ID + " is not storing log entries, see its log"
	}
}

// leases warns about this node's lease, and at the leader about nodes whose lease is
// not renewed.
func (w *collector) leases(obs Observation) {
	loss := obs.State.Settings.Text("on-quorum-loss")
	if obs.Status.Joined && !obs.Status.Removed && obs.Status.LeaseLeft <= 0 {
		does, level := "rejects all data commands", LevelCritical
		switch loss {
		case "reads":
			does = "serves only reads, which may be stale"
		case "serve":
			does, level = "keeps serving with a possibly stale topology", LevelDegraded
		}
		w.add(level, "no-lease", "node %s has no lease, so it %s (on-quorum-loss %s); it gets one when %s", obs.Status.ID, does, loss, leaseNeeds(obs.Status))
	}
	limit := obs.State.Settings.Duration("lease")
	for _, id := range slices.Sorted(maps.Keys(obs.Status.Nodes)) {
		n := obs.Status.Nodes[id]
		unreachable := slices.Contains(obs.Status.Unreachable, id)
		switch {
		case reportsDisk(obs, id):
			w.disk(id, n.Disk)
			continue
		case n.Fenced && n.Age <= limit && !unreachable:
			w.add(LevelDegraded, "node-behind", "node %s (%s) lost its lease because it has not adopted the current slot table; check its log and disk, or restart it",
				id, obs.State.Nodes[id].Addr)
			continue
		case obs.State.Nodes[id].ID == "", unreachable && loss != "serve": // w.nodes has warned of it
			continue
		case n.Age <= limit:
			if !unreachable && n.Acked > 0 && changesSince(obs.State, n.Acked) > maxBehind {
				w.add(LevelDegraded, "node-behind", "node %s (%s) renews its lease but uses topology epoch %d instead of %d; check its log and disk",
					id, obs.State.Nodes[id].Addr, n.Acked, obs.State.Epoch)
			}
			continue
		}
		then := "migrations wait until its lease expires"
		if loss == "serve" {
			then = "it may still be serving (on-quorum-loss serve), which blocks all migrations"
		}
		w.add(LevelDegraded, "node-silent", "node %s (%s) has not renewed its lease for %s; %s; restart it, or run %s if it is permanently lost",
			id, obs.State.Nodes[id].Addr, n.Age.Round(time.Second), then, removeNodeHint(obs, id))
		w.attribute(w.outages.byNode[id])
	}
}

// leaseNeeds says what a node without a lease waits for.
func leaseNeeds(st raftstore.Status) string {
	if st.DiskError != nil {
		return "it can write its Raft log again"
	}
	if st.LeaderID == st.ID {
		return "a majority of the voters stores its log entries"
	}
	return "it reaches a leader that has a quorum"
}

// maxBehind is the lag, in changes, that triggers a warning. A healthy node never reaches it.
const maxBehind = 20

// changesSince counts the changes after an epoch by the history. The difference of epochs
// would be too large: they are indexes of the Raft log, which also has other entries.
func changesSince(s *topology.State, epoch uint64) int {
	n := 0
	for _, c := range s.History {
		if c.Epoch > epoch {
			n++
		}
	}
	return n
}

// jobs warns about jobs that make no progress.
func (w *collector) jobs(obs Observation) {
	deadline := obs.State.Settings.Duration("hold-deadline")
	for _, id := range slices.Sorted(maps.Keys(obs.State.Jobs)) {
		j := obs.State.Jobs[id]
		if j.State.Finished() {
			continue
		}
		left := j.Progress.SlotsTotal - j.Progress.SlotsDone
		if j.State == topology.JobPaused {
			w.add(LevelNotice, "job-paused", "job %d is paused with %d slots left%s; run CODIS.JOB %d RESUME or CODIS.JOB %d CANCEL",
				id, left, because(j.Reason), id, id)
		} else if j.Reason != "" {
			w.add(LevelNotice, "job-reason", "job %d (%s, %d slots left): %s", id, j.State, left, j.Reason)
		}
		for _, b := range j.Batches {
			if b.Phase == topology.BatchHolding && obs.Held[b.Epoch] > deadline {
				w.add(LevelCritical, "slots-held", "slots %s have been paused for %s, so their requests get -TRYAGAIN (job %d); "+
					"CODIS.NODES shows which node has not acknowledged epoch %d, CODIS.JOB %d CANCEL unpauses them",
					spans(b.Slots()), obs.Held[b.Epoch].Round(time.Second), id, b.Epoch, id)
			}
		}
	}
}
