package warning

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"codis/admin/internal/journal"
	"codis/admin/internal/operation"
	"codis/migrate/probe"
	"codis/router/affinity"
	"codis/router/bytesize"
)

// NodeReport holds the problems that only a node itself can see. It sends them to the leader with each lease renewal.
type NodeReport struct {
	// TLSError is why the node's backend TLS files are unusable, and ReloadError why its last reload failed.
	TLSError    string `json:"tls_error,omitempty"`
	ReloadError string `json:"reload_error,omitempty"`
	// Outdated lists the options that hold a retired or old secret.
	Outdated []string `json:"outdated,omitempty"`
	// CrossSlot lists the requests that currently need co-location rules.
	CrossSlot []affinity.Traffic `json:"cross_slot,omitempty"`
	// Kept is the number of kept copies.
	Kept    int            `json:"kept,omitempty"`
	Journal journal.Status `json:"journal,omitzero"`
	// Clients is set while the node rejects clients.
	Clients *ClientLimit `json:"clients,omitempty"`
	// Skew is the node's clock minus probe.CommonClock. The leader sets it.
	Skew time.Duration `json:"-"`
	// DiskSlow is raftstore.Status.DiskSlow.
	DiskSlow bool `json:"disk_slow,omitempty"`
	// Cloned is raftstore.Status.Cloned.
	Cloned bool `json:"cloned,omitempty"`
}

// ClientLimit is the number of clients that a node accepts. Files reports that its limit on open files is the reason.
type ClientLimit struct {
	Max   int  `json:"max"`
	Files bool `json:"files,omitempty"`
}

// nodeReports warns about what the nodes report.
func (c *collector) nodeReports() {
	for _, id := range slices.Sorted(maps.Keys(c.Nodes)) {
		c.nodeReport(id, c.Nodes[id])
	}
	for _, id := range slices.Sorted(maps.Keys(c.State.Nodes)) {
		c.nodeReport(id, NodeReport{TLSError: c.TLSErrors[id], ReloadError: c.ReloadErrors[id], Outdated: c.Secrets.Outdated[id], Kept: c.Kept[id]})
	}
}

func (c *collector) nodeReport(id string, r NodeReport) {
	if r.TLSError != "" {
		c.add(Problem{Level: LevelDegraded, Code: "backend-tls-files", Subject: Node(id),
			Cause:    fmt.Sprintf("node %s cannot use its backend TLS files (%s)", id, operation.OneLine(r.TLSError)),
			Evidence: []string{"it keeps the last valid ones only until it restarts"}, Remedy: Advise("fix the files on that node")})
	}
	if r.ReloadError != "" {
		c.add(Problem{Level: LevelDegraded, Code: "reload-failed", Subject: Node(id),
			Cause:    fmt.Sprintf("node %s failed to reload its configuration (%s)", id, r.ReloadError),
			Evidence: []string{"it keeps its previous passwords, and may fail to restart"}, Remedy: Advise("fix the cause on that node, and reload it again")})
	}
	if limit := r.Clients; limit != nil {
		p := Problem{Level: LevelDegraded, Code: "clients-full", Subject: Node(id), Cause: fmt.Sprintf("node %s rejects clients, because it has reached maxclients (%d)", id, limit.Max),
			Remedy: Advise("CLIENT LIST on that node shows who is connected; set timeout to close idle connections, or raise maxclients")}
		if limit.Files {
			p.Cause = fmt.Sprintf("node %s rejects clients, because it has used up its file descriptors (at most %d clients)", id, limit.Max)
			p.Remedy = Advise("CLIENT LIST on that node shows who is connected; set timeout to close idle connections, or raise its ulimit -n or LimitNOFILE and restart it")
		}
		c.add(p)
	}
	if r.Skew.Abs() > probe.MaxSkew {
		c.add(Problem{Level: LevelDegraded, Code: probe.TroubleClock, Subject: Node(id),
			Cause: fmt.Sprintf("the clock of node %s (%s) is %s", id, c.State.Nodes[id].Addr, probe.SkewText(r.Skew)), Remedy: Remedy{Advice: troubleAdvice[probe.TroubleClock]}})
	}
	if r.DiskSlow {
		c.add(Problem{Level: LevelDegraded, Code: "node-disk-slow", Subject: Node(id),
			Cause:    fmt.Sprintf("node %s (%s) has a slow disk: writes to its Raft log take more than 0.5 s", id, c.State.Nodes[id].Addr),
			Evidence: []string{"failovers and elections take longer, and migrations may wait"}, Remedy: Advise("check the disk of its data directory for throttling and other load")})
	}
	if r.Cloned {
		c.add(Problem{Level: LevelNotice, Code: "node-cloned", Subject: Node(id),
			Cause:  fmt.Sprintf("a second process was started as node %s, so its directory has been copied; that process was refused", id),
			Remedy: Advise("keep the original, and stop the copy permanently; CODIS.NODES shows the address of the one that runs")})
	}
	if r.Kept > 0 {
		c.add(Problem{Level: LevelNotice, Code: "kept-copy", Subject: Node(id),
			Cause:  fmt.Sprintf("node %s has kept the data of overwritten servers (copies: %d), which may include lost writes", id, r.Kept),
			Remedy: Advise("the manual's page kept shows how to get keys back; CODIS.KEPT lists the copies, which expire after %v", c.State.Settings.Duration("kept-copy-max-age"))})
	}
	c.outdatedOptions(id, r.Outdated)
	c.journal(id, r.Journal)
}

func (c *collector) outdatedOptions(id string, options []string) {
	if slices.Contains(options, RetiredSecret) && !c.State.Rotations.Cluster.Running() {
		c.add(Problem{Level: LevelNotice, Code: "secret-retired", Subject: Node(id),
			Cause:    fmt.Sprintf("the configuration of node %s names a retired cluster secret", id),
			Evidence: []string{"it uses the one in its data directory, but could not rejoin after losing that directory"},
			Remedy:   Advise("copy the file named secret from its data directory to its secret-file and reload it, or to its Kubernetes Secret and restart the pod")})
	}
	if old := slices.DeleteFunc(slices.Clone(options), func(name string) bool { return name == RetiredSecret }); len(old) > 0 {
		c.add(Problem{Level: LevelNotice, Code: "old-password", Subject: Node(id),
			Cause:  fmt.Sprintf("node %s still accepts its %s", id, strings.Join(old, " and ")),
			Remedy: Advise("when CODIS.SECRETS shows no more use, remove it from the configuration and reload the node")})
	}
}

// journal warns about a journal that reaches much less far back than journal-max-age.
func (c *collector) journal(id string, j journal.Status) {
	switch maxAge := c.State.Settings.Duration("journal-max-age"); {
	case maxAge == 0:
	case j.Problem != "":
		c.add(Problem{Level: LevelNotice, Code: "journal-short", Subject: Node(id),
			Cause:  fmt.Sprintf("node %s cannot keep a journal of its servers: %s", id, j.Problem),
			Remedy: Advise("free disk space; the node's directories servers, journal and kept must be on one file system with hard links")})
	case j.Shortened != 0:
		remedy := "add disk space, or lower journal-max-age"
		if j.Needed > 0 {
			remedy = fmt.Sprintf("at the current rate of writes, that age needs about %s for kept-copy-max-bytes, which is a quarter of the disk by default; %s", bytesize.Format(j.Needed), remedy)
		}
		c.add(Problem{Level: LevelNotice, Code: "journal-short", Subject: Node(id),
			Cause:  fmt.Sprintf("the journal of node %s reaches back only to %s, although journal-max-age is %v", id, time.UnixMilli(j.Shortened).UTC().Format(time.RFC3339), maxAge),
			Remedy: Advise("%s", remedy)})
	}
}
