package admin

import (
	"context"
	"encoding/json"
	"net"
	"slices"
	"strings"
	"time"

	"codis/admin/internal/operation"
	"codis/raftstore/topology"
)

// backupOperations returns the operations that `codis backup` calls.
func backupOperations() []Operation {
	return []Operation{{
		Name: "CODIS.BACKUPS", HTTP: "backups GET /backups", Do: operation.Read((*Ops).backups),
		Help: "List the cluster's backups, and show when the next one is due",
		About: "The cluster takes backups once the setting backup-to names a bucket or a directory. Those of codis backup are\n" +
			"listed too. A backup that you have deleted can stay listed. With a directory or an s3:// URL, the codis\n" +
			"command lists the backups of all clusters that are stored there, and needs no node. See codis docs backup.",
		Examples: []string{"codis backups", "codis backups s3://bucket/codis"},
	}, {
		Name: "CODIS.BACKUPS", Sub: "RELEASE", HTTP: "releaseBackups POST /backups/release", Admin: true, Do: operation.Change((*Ops).releaseBackups),
		Help:     "Let retention delete the backups that are protected because the data shrank after them",
		Examples: []string{"codis backups release"},
	}, {
		Name: "CODIS.BACKUP", Sub: "ACCESS", Admin: true, Do: operation.Read((*Ops).backupAccess),
		Help: "Return the managed groups and their password, for codis backup",
	}, {
		Name: "CODIS.BACKUP", Sub: "DONE", Do: operation.Change((*Ops).backupDone),
		Help: "Record a verified backup, as codis backup does",
	}}
}

// BackupAccess holds the credentials that a backup needs to read the managed servers from any host. Reading it requires the admin
// role, which can already obtain the whole replicated state with a join token.
type BackupAccess struct {
	operation.Named
	Groups   List[int] `json:"groups"`
	Password string    `json:"password"`
}

func (o *Ops) backupAccess(context.Context, Caller, none) (access BackupAccess, _ error) {
	s := o.cfg.Store.State()
	for _, id := range sortedKeys(s.Groups) {
		if s.Fleet.Manages(id) {
			access.Groups = append(access.Groups, id)
		}
	}
	if access.Groups != nil || s.Fleet.Task.Restoring() {
		access.Password = s.Fleet.Password
	}
	return access, nil
}

// Backups lists the backups that the cluster has recorded.
type Backups struct {
	operation.Named
	To      string             `json:"to" doc:"Value of the setting backup-to"`
	Next    *int64             `json:"next" doc:"When the next one is due, in Unix milliseconds; null without a schedule"`
	Running Text               `json:"running" doc:"Node that is taking one now"`
	Error   Text               `json:"error" doc:"Why the last scheduled one has failed"`
	Backups List[StoredBackup] `json:"backups" doc:"Newest first"`
}

// StoredBackup is a backup that was verified when it was written.
type StoredBackup struct {
	operation.Named
	At        int64  `json:"at" doc:"Completion time in Unix milliseconds"`
	Location  string `json:"location" doc:"URL, or host and directory"`
	Bytes     *int64 `json:"bytes" doc:"Null if unknown"`
	Node      Text   `json:"node" doc:"Node whose machine has the files; null if they are elsewhere"`
	State     string `json:"state" enum:"verified,gone" doc:"gone: its machine has left the cluster, or backup-endpoint has changed"`
	Keys      *int64 `json:"keys" doc:"Null if unknown or none"`
	Protected bool   `json:"protected" doc:"Retention keeps it, because the next backup was drastically smaller"`
}

func (o *Ops) releaseBackups(ctx context.Context, who Caller, _ none) (Notes, error) {
	return Notes{}, o.propose(ctx, who, topology.BackupRelease{})
}

func (o *Ops) backups(context.Context, Caller, none) (Backups, error) {
	s := o.cfg.Store.State()
	all := Backups{To: s.Settings.Text("backup-to"), Next: nextBackup(s)}
	if a := s.Backups.Attempt; a.To != "" && a.To == all.To {
		if all.Error = Text(a.Error); a.Running {
			all.Running = Text(a.Node)
		}
	}
	list := s.Backups.List
	if list == nil && s.Backup.At != 0 {
		list = []topology.StoredBackup{{Backup: s.Backup}}
	}
	for _, b := range slices.Backward(list) {
		one := StoredBackup{At: b.At, Location: b.Location, Bytes: orNull(b.Bytes), Node: Text(b.Node), State: "verified", Keys: orNull(b.Keys), Protected: b.Protected()}
		if !s.Exists(b) {
			one.State = "gone"
		}
		all.Backups = append(all.Backups, one)
	}
	return all, nil
}

// nextBackup returns nil without a schedule, and the current time for a backup that is overdue.
func nextBackup(s *topology.State) *int64 {
	if next := s.NextBackup(); next != 0 {
		return new(max(next, time.Now().UnixMilli()))
	}
	return nil
}

type backupDone struct {
	Location string   `syntax:"location" json:"location" doc:"Host and directory"`
	Details  Document `syntax:"[DETAILS json]" json:"-" doc:"Size, kind of storage and deleted backups"`
}

// BackupDetails is the argument DETAILS of CODIS.BACKUP DONE.
type BackupDetails struct {
	Bytes int64 `json:"bytes"`
	// Remote is set if the files are not on the machine that has written them.
	Remote bool `json:"remote,omitempty"`
	// Deleted lists the locations that retention has deleted.
	Deleted []string `json:"deleted,omitempty"`
	// Keys, Unpruned and Protect are as in topology.BackupDone.
	Keys     int64  `json:"keys,omitempty"`
	Unpruned string `json:"unpruned,omitempty"`
	Protect  string `json:"protect,omitempty"`
}

// Record returns the command that records a backup, with the details that a storage format supports. node has written the files.
func (d BackupDetails) Record(location string, format topology.Format, node string) topology.BackupDone {
	done := topology.BackupDone{Location: location}
	if format >= topology.ScheduleFormat {
		if done.Bytes, done.Deleted = d.Bytes, d.Deleted; !d.Remote {
			done.Node = node
		}
	}
	if format >= topology.RetentionFormat {
		done.Keys, done.Unpruned, done.Protect = d.Keys, operation.OneLine(d.Unpruned), d.Protect
	}
	return done
}

func (o *Ops) backupDone(ctx context.Context, who Caller, r backupDone) (Notes, error) {
	s := o.cfg.Store.State()
	var details BackupDetails
	if r.Details != "" && json.Unmarshal([]byte(r.Details), &details) != nil {
		return Notes{}, operation.BadArg("cannot parse the details")
	}
	return Notes{}, o.propose(ctx, who, details.Record(operation.OneLine(r.Location), s.Format, who.machineIn(s)))
}

// machineIn returns a node on whose machine the caller runs, as far as its address shows, or "".
func (c Caller) machineIn(s *topology.State) (node string) {
	client := topology.WithoutPort(c.Name)
	host := strings.Trim(client[strings.LastIndexByte(client, '@')+1:], "[]")
	for _, id := range sortedKeys(s.Nodes) {
		own, _, _ := net.SplitHostPort(s.Nodes[id].Addr)
		if c.uses(id) && (own == host || net.ParseIP(host).IsLoopback()) {
			return id
		}
		if own == host {
			node = id
		}
	}
	return node
}
