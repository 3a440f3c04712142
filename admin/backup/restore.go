package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"codis/admin"
	"codis/migrate/redis"
	"codis/router/resp"
	"codis/router/secure"
)

// Restore loads a backup, and creates its groups, slots, settings and users on a cluster without groups. It uses new managed servers,
// or the external ones listed in c.Groups or cluster.json. It checks all files and servers first. If it fails or is cancelled before
// the groups are created, it empties or removes the servers again.
func Restore(ctx context.Context, c Config) ([]string, error) {
	remove, err := c.fetch(ctx, "")
	defer remove()
	if err != nil {
		return nil, err
	}
	b, err := c.open(ctx)
	if err != nil {
		return nil, err
	}
	if to := b.table.Settings["backup-to"]; to != "" {
		c.reportf("The restored cluster does not inherit the destination of backups, %s. Set backup-to to a new one afterwards.", to)
	}
	r := &restorer{Config: c, backup: b}
	defer r.close()
	if managed, err := c.wantsManaged(ctx, b); err != nil {
		return nil, err
	} else if managed {
		return restoreManaged(ctx, r)
	}
	if len(c.Groups) > 0 {
		if r.resharder, err = b.regroup(len(c.Groups)); err == nil {
			err = setGroups(&b.table, c.Groups)
		}
		if err != nil {
			return nil, err
		}
	}
	if err := r.step("checking the servers", func(*meter) error { return r.prepare(ctx) }); err != nil {
		return nil, err
	}
	r.reportUndo()
	if err = r.load(ctx); err == nil {
		err = cmp.Or(r.restoreUsers(ctx, b.users), ctx.Err())
	}
	if err != nil {
		if ctx.Err() != nil {
			err = fmt.Errorf("interrupted: %w", context.Cause(ctx))
		}
		return nil, r.rollBack(ctx, err)
	}
	// The leader would finish an abandoned import, so ignore cancellation from here on.
	return r.commit(context.WithoutCancel(ctx))
}

// restorer holds the state of one Restore call.
type restorer struct {
	Config
	backup *contents
	// resharder is nil when restoring onto the backup's own groups.
	resharder *resharder
	// document is the argument of CODIS.IMPORT.
	document string
	// servers lists all servers in cluster.json, and the loaded field lists those that receive an RDB file. Replicas load the file
	// directly, which saves a full sync from their master.
	servers, loaded []*server
}

func (r *restorer) close() {
	for _, s := range r.loaded {
		s.feed.close()
		if s.file.temporary != nil {
			s.file.temporary.Close()
		}
	}
}

// prepare checks the cluster and the servers. It changes only servers that a killed restore left behind.
func (r *restorer) prepare(ctx context.Context) (err error) {
	if r.document, err = r.importDocument(); err != nil {
		return err
	}
	if r.tls, err = r.externalTLS(ctx, r.backup.table); err != nil {
		return err
	}
	r.list(groupsOf(r.backup.table))
	if err := each(r.servers, func(s *server) error { return r.checkTLS(ctx, s) }); err != nil {
		return err
	}
	if err := each(r.servers, func(s *server) error { return s.recoverStranded(ctx) }); err != nil {
		return err
	}
	if _, err := r.Ask(ctx, "CODIS.IMPORT", r.document, "DRYRUN"); err != nil {
		return err
	}
	if err := r.check(ctx); err != nil {
		return fmt.Errorf("%w; nothing was restored", err)
	}
	return nil
}

// checkTLS fails if the backup's TLS settings do not suit a master. The import would fail too, but would suggest changing the
// cluster's settings, which those of the backup replace.
func (r *restorer) checkTLS(ctx context.Context, s *server) error {
	if _, set := r.backup.table.Settings["backend-tls"]; !set || s.master != nil {
		return nil
	}
	_, err := redis.Inspect(ctx, s.target)
	e, failed := errors.AsType[*redis.Error](err)
	if !failed || !errors.Is(e, secure.ErrPlain) && !errors.Is(e, secure.ErrSilent) && !errors.Is(e, secure.ErrCertificate) {
		return nil
	}
	e.Hint = "the backup's settings require TLS; if the new servers use none, or other certificates, edit the backend-tls settings in " + r.path(tableFile)
	return e
}

// list sets r.servers, masters first. groups is parallel to the backup's files.
func (r *restorer) list(groups []group) {
	var masters, replicas []*server
	for i, g := range groups {
		c, replID := r.Config, make([]byte, 20)
		c.Auth = cmp.Or(g.Auth, c.Auth)
		_, _ = rand.Read(replID) // never fails
		master := &server{target: c.target(g.Master), file: r.backup.files[i], replID: replID}
		masters = append(masters, master)
		for _, addr := range g.Replicas {
			replicas = append(replicas, &server{target: c.target(addr), file: master.file, replID: replID, master: master})
		}
	}
	r.servers = slices.Concat(masters, replicas)
}

// check checks the masters and then the replicas, and opens a feed for each server that can be loaded.
func (r *restorer) check(ctx context.Context) (err error) {
	masters := len(r.backup.files)
	for _, list := range [][]*server{r.servers[:masters], r.servers[masters:]} {
		if err := each(list, func(s *server) error { return s.check(ctx) }); err != nil {
			return err
		}
	}
	for _, s := range r.servers {
		if s.empty {
			if s.feed, err = newFeed(s.target.Addr); err != nil {
				return err
			}
			r.loaded = append(r.loaded, s)
		}
	}
	return nil
}

// importDocument returns the exported topology with the servers' credentials added.
func (r *restorer) importDocument() (string, error) {
	e := r.backup.table
	if e.Settings = maps.Clone(e.Settings); e.Settings == nil {
		e.Settings = map[string]string{}
	}
	for name, value := range map[string]string{"backend-user": r.Auth.User, "backend-password": r.Auth.Password} {
		if value != "" {
			e.Settings[name] = value
		}
	}
	e.SecretsLeftOut = slices.DeleteFunc(slices.Clone(e.SecretsLeftOut), func(secret string) bool {
		return slices.ContainsFunc(r.backup.users, func(u admin.User) bool { return secret == "user "+string(u.Name) })
	})
	text, err := json.Marshal(e)
	return string(text), err
}

func (r *restorer) reportUndo() {
	lines := []string{"Loading the servers. If this process is killed, run it again. To undo the load manually (deletes all keys; only while `codis groups` lists no group):"}
	for _, s := range r.loaded {
		lines = append(lines, "  "+s.undoCommand())
	}
	r.reportf("%s", strings.Join(lines, "\n"))
}

// load fills and verifies all servers before it promotes any. Until then they are read-only
// replicas, which a later run can safely recognize and empty.
func (r *restorer) load(ctx context.Context) error {
	if r.resharder != nil {
		if err := r.reshard(ctx); err != nil {
			return err
		}
	}
	if err := r.step("loading the servers", func(m *meter) error {
		return eachUntilError(ctx, r.loaded, func(ctx context.Context, s *server) error { return s.load(ctx, r.path(rdbName(s.file.Group)), m) })
	}); err != nil {
		return err
	}
	return r.step("starting replication", func(*meter) error {
		if err := each(r.loaded, func(s *server) error { return s.promote(ctx) }); err != nil {
			return err
		}
		if err := eachUntilError(ctx, r.loaded, func(ctx context.Context, s *server) error { return s.follow(ctx) }); err != nil {
			return err
		}
		return r.audit(ctx)
	})
}

func (r *restorer) audit(ctx context.Context) error {
	return each(r.loaded, func(s *server) error { return s.audit(ctx) })
}

// commit creates the groups, which makes the data visible to clients.
func (r *restorer) commit(ctx context.Context) ([]string, error) {
	var done admin.Notes
	if err := r.step("creating the groups (cannot be interrupted)", func(*meter) error {
		reply, err := r.Ask(ctx, "CODIS.IMPORT", r.document)
		if err != nil {
			return err
		}
		return json.Unmarshal(reply, &done)
	}); err != nil {
		if refusal := (*resp.ServerError)(nil); errors.As(err, &refusal) && refusal.Code != string(admin.CodeUnknown) {
			if _, _, state := r.export(ctx); errors.Is(state, errNoGroups) {
				return nil, r.rollBack(ctx, err)
			}
		}
		table := r.path(tableFile)
		if r.resharder != nil {
			var unsaved error
			table, unsaved = r.saveTable()
			err = errors.Join(err, unsaved)
		}
		return nil, fmt.Errorf("the servers hold the verified data, but creating the groups failed: %v; check `codis groups`, and if it lists none, finish with: codis import %s", err, table)
	}
	if err := r.audit(ctx); err != nil {
		return nil, fmt.Errorf("the groups were created, but the final check failed: %w", err)
	}
	return slices.Concat(done.Notes, r.notes(), r.backup.warnings), nil
}

func (r *restorer) notes() (notes []string) {
	for _, s := range r.servers {
		notes = append(notes, s.notes...)
	}
	return notes
}

// rollBack empties the servers and adds the outcome to the error that caused it.
func (r *restorer) rollBack(ctx context.Context, cause error) error {
	r.close()
	r.reportf("Rolling back.")
	if err := r.step("rolling back; servers must finish loading first", func(*meter) error {
		return each(r.loaded, func(s *server) error { return s.reset(context.WithoutCancel(ctx)) })
	}); err != nil {
		return fmt.Errorf("%v; the rollback is incomplete: %v", cause, err)
	}
	return withOutcome(cause, "rolled back: the servers are empty, and the restore can be run again")
}
