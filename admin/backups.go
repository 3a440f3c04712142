package admin

import (
	"context"

	"codis/admin/internal/operation"
	"codis/raftstore/topology"
)

// backupOperations returns the operations that `codis backup` calls.
func backupOperations() []Operation {
	return []Operation{{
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

type backupDone struct {
	Location string `syntax:"location" json:"location" doc:"Host and directory"`
}

func (o *Ops) backupDone(ctx context.Context, who Caller, r backupDone) (Notes, error) {
	return Notes{}, o.propose(ctx, who, topology.BackupDone{Location: operation.OneLine(r.Location)})
}
