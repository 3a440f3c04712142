// Package backup saves a point-in-time snapshot of a whole cluster to a directory, verifies such
// a directory, and restores it onto new managed servers or empty external ones. It also restores keys of a running cluster from the
// journal, a backup or a kept copy. It implements `codis backup`, `codis restore` and `codis rewind`.
//
// It acts as a replica to read a server's data, and as a master to load it. The files are therefore
// plain RDB files that include expiries, functions and all databases.
package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"time"

	"codis/admin"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/secure"
)

var (
	// ErrMoving is returned during a migration, when some keys exist in two groups.
	ErrMoving = errors.New("slots are being migrated")
	// ErrNotEmpty is returned when a directory or a server already holds data.
	ErrNotEmpty = errors.New("not empty")
	// ErrMismatch is returned when a file or a restored server differs from what was backed up.
	ErrMismatch = errors.New("does not match the backup")
	// ErrDeleteDenied is returned for a destination that can store backups, but refuses to delete them.
	ErrDeleteDenied = errors.New("deletion is denied")
)

// Config configures Save, Verify, Restore and Rewind.
type Config struct {
	// Dir is the backup directory. Except for Save, it may also be a URL such as s3://bucket/prefix.
	Dir string
	// Endpoint is the URL of the object store, and Staging the directory for its temporary files. Both have defaults.
	Endpoint, Staging string
	// Scheduled is set if no other scheduled backup of the cluster is being written to Dir. Backups that began before Expired are then deleted,
	// even if that leaves fewer than Keep, because other machines have the newer ones.
	Scheduled bool
	Expired   time.Time
	// At, if set, makes Save and Rewind take the data of this time from the journal.
	At time.Time
	// Executable, if set, is the Redis server with which Rewind loads files on this machine.
	Executable string
	// Keep, if positive, makes Create use a new subdirectory of Dir and retain this many backups.
	Keep int
	// Groups, if set, makes Restore distribute the slots evenly over these groups instead of the
	// backup's. Each lists its master and then its replicas.
	Groups [][]string
	// GroupCount, Replicas and Databases, if set, make Restore create managed servers with these numbers instead of the backup's.
	GroupCount, Databases int
	Replicas              *int
	// Files holds this machine's TLS files. A restore onto managed servers uses them if it cannot read those of the nodes.
	Files secure.Files
	// Auth holds the credentials for external servers.
	Auth topology.Credentials
	// AuthOf, if not nil, returns a group's credentials for Save.
	AuthOf func(group int) topology.Credentials
	// Ask sends a command to a node of the cluster and returns the reply as JSON. It must be safe for concurrent use.
	Ask func(ctx context.Context, command ...string) ([]byte, error)
	// Report, if set, receives progress and undo instructions. Calls do not overlap.
	Report func(text string)
	// tls comes from the cluster's backend-tls settings.
	tls secure.Client
	// source is the URL from which the backup in Dir was downloaded, or empty.
	source string
}

const (
	// tableFile is an admin.Export. It is written last, so it marks a complete backup.
	tableFile = "cluster.json"
	// usersFile exists if the cluster has users. An export omits their password hashes.
	usersFile = "users.json"
	// manifestFile is separate from tableFile, which operators edit and `codis import` reads.
	manifestFile = "manifest.json"
	// lockFile exists while a backup is being written.
	lockFile = "incomplete.lock"
)

func (c Config) path(name string) string { return filepath.Join(c.Dir, name) }

func rdbName(group int) string { return fmt.Sprintf("group-%d.rdb", group) }

func (c Config) target(addr string) redis.Target {
	return redis.Target{Addr: addr, Auth: c.Auth, TLS: c.tls}
}

func tlsOf(e admin.Export) secure.Client { return secure.ToServers(topology.Settings(e.Settings).Text) }

// group is the backup's view of a group in an admin.Export.
type group struct {
	ID     int
	Master string
	// Site is empty if the cluster has no sites. Replicas lists only the replicas there, and RemoteMaster is set if the master is elsewhere.
	Site         string
	Replicas     []string
	RemoteMaster bool
	// Auth is set for a managed group, or if the operator has added the group's password to cluster.json.
	Auth topology.Credentials
}

// groupsOf returns the groups without their remote replicas.
func groupsOf(e admin.Export) []group { return groupsAt(e, "") }

// groupsAt returns the groups with their replicas at a site. An empty site selects that of each group's master.
func groupsAt(e admin.Export, site string) []group {
	groups := make([]group, len(e.Groups))
	for i, g := range e.Groups {
		at := cmp.Or(site, g.Site())
		groups[i] = group{ID: g.ID, Master: g.Master, Site: at, RemoteMaster: at != g.Site()}
		if g.Password != "" {
			groups[i].Auth = topology.Credentials{User: g.User, Password: g.Password}
		}
		for _, server := range g.Servers {
			if server.Addr != g.Master && cmp.Or(server.Site, g.Site()) == at {
				groups[i].Replicas = append(groups[i].Replicas, server.Addr)
			}
		}
	}
	return groups
}

// each calls do for all elements concurrently and joins the errors.
func each[T any](list []T, do func(T) error) error {
	var all sync.WaitGroup
	errs := make([]error, len(list))
	for i := range list {
		all.Go(func() { errs[i] = do(list[i]) })
	}
	all.Wait()
	return errors.Join(errs...)
}

// eachUntilError is like each, but the first error cancels the other calls.
func eachUntilError[T any](ctx context.Context, list []T, do func(context.Context, T) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	_ = each(list, func(v T) error {
		if err := do(ctx, v); err != nil {
			cancel(err)
		}
		return nil
	})
	return context.Cause(ctx)
}
