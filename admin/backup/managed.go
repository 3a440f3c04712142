package backup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"codis/admin"
	"codis/admin/fleet"
	"codis/migrate/fence"
	"codis/migrate/redis"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/secure"
)

const (
	// startLimit is how long the nodes may take to start the servers, and settleLimit to confirm the end of a restore or rollback.
	startLimit  = 2 * time.Minute
	settleLimit = 15 * time.Second
)

// managedRestore restores onto servers that the nodes start for it. They belong to no group until one Raft entry creates the whole
// cluster, so clients cannot reach them before, and a rollback only has to make the nodes remove them.
type managedRestore struct {
	*restorer
	plan admin.RestorePlan
	task string
}

// planFor returns the cluster to create from a backup.
func (c Config) planFor(b *contents) admin.RestorePlan {
	p := admin.RestorePlan{Slots: b.table.Slots, Rules: b.table.Rules, Users: b.users, Settings: b.table.Settings, Databases: cmp.Or(c.Databases, min(b.layout.Databases, admin.MaxRestoreDatabases), 16)}
	for _, g := range groupsOf(b.table) {
		p.Replicas = max(p.Replicas, len(g.Replicas))
	}
	for _, f := range b.files {
		for db := range f.Keyspace {
			p.Databases = cmp.Or(c.Databases, max(p.Databases, db+1))
		}
		p.Groups = append(p.Groups, f.Group)
	}
	if m := b.layout.Managed; m != nil {
		p.Replicas, p.ServerSettings = m.Replicas, m.Settings
	}
	if p.Replicas = max(p.Replicas, topology.Settings(p.Settings).Int("durability-replicas")); c.Replicas != nil {
		p.Replicas = *c.Replicas
	}
	return p
}

// wantsManaged reports whether to restore onto managed servers. Without options, servers that are waiting at the addresses in
// cluster.json take precedence, as in releases that could restore only onto those.
func (c Config) wantsManaged(ctx context.Context, b *contents) (bool, error) {
	if chosen := c.GroupCount > 0 || c.Replicas != nil || c.Databases > 0; chosen || len(c.Groups) > 0 {
		return chosen, nil
	}
	err := c.call(ctx, nil, "CODIS.RESTORE", "BEGIN", encode(c.planFor(b)), "DRYRUN")
	switch code := codeOf(err); {
	case code == topology.CodeNoServer || unsupported(err):
		return false, nil
	case err != nil && (code == "" || code == admin.CodeNoLeader):
		return false, err
	}
	if c.tls, err = c.externalTLS(ctx, b.table); err != nil {
		return false, err
	}
	return eachUntilError(ctx, groupsOf(b.table), func(ctx context.Context, g group) error {
		s := &server{target: c.target(g.Master)}
		s.target.Auth = cmp.Or(g.Auth, c.Auth)
		if _, stranded := s.stranded(ctx); stranded {
			return nil
		}
		facts, err := redis.Inspect(ctx, s.target)
		if err == nil && (facts.Role != redis.RoleMaster || facts.ClientKeys() > 0) {
			return ErrNotEmpty
		}
		return err
	}) != nil, nil
}

func encode(p admin.RestorePlan) string {
	text, _ := json.Marshal(p) // strings and numbers always encode
	return string(text)
}

func restoreManaged(ctx context.Context, r *restorer) (notes []string, err error) {
	m := &managedRestore{restorer: r, plan: r.planFor(r.backup)}
	if r.GroupCount > 0 && r.GroupCount != len(m.plan.Groups) {
		if r.resharder, err = r.backup.regroup(r.GroupCount); err != nil {
			return nil, err
		}
		regrouped := r.planFor(r.backup)
		m.plan.Groups, m.plan.Slots = regrouped.Groups, regrouped.Slots
	}
	if notes, err = m.begin(ctx); err != nil {
		return nil, err
	}
	r.reportf("Restoring onto managed servers: groups %d, replicas %d. If this process is killed, run it again.", len(m.plan.Groups), m.plan.Replicas)
	for _, note := range notes { // now, while the operator can still interrupt
		r.reportf("%s", note)
	}
	if err = m.attend(ctx, m.fill); err == nil {
		r.reportf("Creating the groups.")
		err = r.retry(context.WithoutCancel(ctx), nil, "CODIS.RESTORE", "COMMIT", m.task, encode(m.plan))
	} else if ctx.Err() != nil {
		err = fmt.Errorf("interrupted: %w", context.Cause(ctx))
	}
	if err != nil {
		if err := m.cancel(context.WithoutCancel(ctx), err); err != nil {
			return nil, err
		}
	}
	if !m.awaitFleet(ctx, func(f admin.Fleet) bool { return f.Settled }) {
		r.backup.warnf("the restore is complete, but not every node has confirmed that its servers are in sync; see codis servers")
	}
	if r.backup.layout.Managed == nil {
		r.backup.warnf("the backup has no server settings, such as maxmemory-policy; check them with codis server config get")
	}
	return slices.Concat(r.notes(), notes, r.backup.warnings), nil
}

// begin starts the task. The leader refuses that for a few seconds after the command of an earlier restore was killed.
func (m *managedRestore) begin(ctx context.Context) ([]string, error) {
	for deadline := time.Now().Add(fleet.RestoreLease + time.Second); ; {
		var begun admin.RestoreBegun
		err := m.call(context.WithoutCancel(ctx), &begun, "CODIS.RESTORE", "BEGIN", encode(m.plan))
		switch code := codeOf(err); {
		case code == topology.CodeNoServer:
			return nil, errors.New("no node runs with --servers; start such nodes, or name external servers with --group")
		case unsupported(err):
			return nil, fmt.Errorf("the nodes cannot restore onto managed servers; upgrade them to this version (%w)", err)
		case code != topology.CodeExists || time.Now().After(deadline):
			m.task = strconv.FormatUint(begun.Task, 10)
			return begun.Notes, err
		}
		if err := period.Sleep(ctx, fleet.RestoreLease/6); err != nil {
			return nil, err
		}
	}
}

// attend runs work while it shows the leader that this process is alive. It stops the work if the task ends.
func (m *managedRestore) attend(ctx context.Context, work func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel(nil)
	watcher.Go(func() {
		for period.Sleep(ctx, fleet.RestoreLease/6) == nil {
			if err := m.call(ctx, nil, "CODIS.RESTORE", "STATUS", m.task); codeOf(err) == topology.CodeNoJob {
				cancel(err)
			}
		}
	})
	err := work(ctx)
	if errors.Is(err, errNotLoaded) { // if the server has exited, its node reports the end of its log, which the rollback deletes
		_ = period.Sleep(ctx, fleet.RestoreLease)
	}
	return cmp.Or(context.Cause(ctx), err)
}

// fill waits for the servers, loads them, and waits until the data is replicated and on disk.
func (m *managedRestore) fill(ctx context.Context) error {
	status, err := m.awaitServers(ctx)
	if err == nil {
		err = m.connect(ctx, status)
	}
	if err != nil {
		return err
	}
	if err := each(m.servers, func(s *server) error {
		_, err := s.do(ctx, "REPLICAOF", "NO", "ONE") // a managed server starts as a suspended replica
		return err
	}); err != nil {
		return err
	}
	if err := m.check(ctx); err != nil {
		return err
	}
	m.reportf("Loading the servers.")
	if err := m.load(ctx); err != nil {
		return err
	}
	m.reportf("Waiting for the replicas and the append-only files.")
	if err := m.step("waiting for the replicas and the append-only files", func(*meter) error {
		return eachUntilError(ctx, m.servers, func(ctx context.Context, s *server) error { return s.awaitDurable(ctx) })
	}); err != nil {
		return err
	}
	m.plan.RunIDs = map[string]string{}
	for _, s := range m.servers {
		m.plan.RunIDs[s.target.Addr] = s.before.RunID
	}
	return m.audit(ctx)
}

func (m *managedRestore) awaitServers(ctx context.Context) (status admin.RestoreStatus, err error) {
	err = m.step("starting the servers", func(*meter) error {
		for deadline := time.Now().Add(startLimit); ; {
			if err := m.retry(ctx, &status, "CODIS.RESTORE", "STATUS", m.task); err != nil || len(status.Servers) > 0 {
				return err
			}
			if time.Now().After(deadline) {
				return fmt.Errorf("the servers did not start within %v: %s", startLimit, strings.Join(status.Activity, "; "))
			}
			if err := period.Sleep(ctx, slowPoll); err != nil {
				return err
			}
		}
	})
	return status, err
}

// connect lists the servers, with the cluster's password and TLS settings.
func (m *managedRestore) connect(ctx context.Context, status admin.RestoreStatus) error {
	var access admin.BackupAccess
	var cluster admin.Export
	if err := cmp.Or(m.retry(ctx, &access, "CODIS.BACKUP", "ACCESS"), m.retry(ctx, &cluster, "CODIS.EXPORT")); err != nil {
		return err
	}
	m.Auth, m.tls = topology.Credentials{Password: access.Password}, tlsOf(cluster)
	if m.tls.On {
		if err := m.chooseFiles(secure.Files{Cert: status.CertFile, Key: status.KeyFile}); err != nil {
			return err
		}
		if m.tls.Cert == "" {
			m.reportf("%s", unencrypted)
		}
	}
	groups, ids := make([]group, len(m.plan.Groups)), map[string]string{}
	for _, s := range status.Servers {
		g := &groups[slices.Index(m.plan.Groups, int(s.Group))]
		if ids[s.Addr] = s.ID; g.Master == "" {
			g.Master = s.Addr
		} else {
			g.Replicas = append(g.Replicas, s.Addr)
		}
	}
	m.list(groups)
	for _, s := range m.servers {
		s.managedID = ids[s.target.Addr]
	}
	return nil
}

const unencrypted = "warning: this command has no server certificate, so it sends the data to the servers without TLS; to encrypt it, pass a node's certificate with --cert and --key"

// chooseFiles sets c.tls.Files to TLS files that are usable on this machine, since the cluster's settings may name files that only the
// nodes have. This process presents the certificate when it acts as the servers' master, so it must be a server certificate. If this
// machine has none, only the CA is set.
func (c *Config) chooseFiles(node secure.Files) error {
	ca := c.tls.CA
	if err := (secure.Client{On: true, Files: secure.Files{CA: ca}}).Check(); err != nil {
		if ca = c.Files.CA; ca == "" {
			return fmt.Errorf("cannot verify the servers from this machine: %w; pass their CA certificate with --cacert", err)
		}
	}
	for _, f := range []secure.Files{c.tls.Files, node, c.Files} {
		if f.CA = ca; f.CheckServer() == nil {
			c.tls.Files = f
			return nil
		}
	}
	c.tls.Files = secure.Files{CA: ca}
	return nil
}

// useTLS adopts the cluster's TLS settings for its servers. Files that are not on this machine are replaced.
func (c *Config) useTLS(e admin.Export) error {
	if c.tls = tlsOf(e); !c.tls.On || c.tls.Check() == nil && c.tls.Cert != "" {
		return nil
	}
	return c.chooseFiles(secure.Files{})
}

// cancel makes the nodes remove the servers, and adds the outcome to the error that caused it. It returns nil if the restore turns
// out to be complete, which is possible if the reply to COMMIT was lost.
func (m *managedRestore) cancel(ctx context.Context, cause error) error {
	m.close()
	m.reportf("Rolling back.")
	var status admin.RestoreStatus
	if err := m.retry(ctx, &status, "CODIS.RESTORE", "CANCEL", m.task); err != nil {
		return withOutcome(cause, fmt.Sprintf("the rollback failed: %v; run the restore again", err))
	}
	if status.Done {
		return nil
	}
	m.awaitFleet(ctx, func(f admin.Fleet) bool {
		return f.Task != nil && strconv.FormatUint(f.Task.ID, 10) != m.task || !slices.ContainsFunc(f.Machines, func(m admin.Machine) bool { return m.Up && len(m.Servers) > 0 })
	})
	return withOutcome(cause, "rolled back: the nodes remove the servers, and the restore can be run again")
}

// awaitFleet reports whether the leader's view of the servers meets a condition within settleLimit.
func (m *managedRestore) awaitFleet(ctx context.Context, ok func(admin.Fleet) bool) bool {
	ctx, cancel := context.WithTimeout(ctx, settleLimit)
	defer cancel()
	for {
		var f admin.Fleet
		if m.call(ctx, &f, "CODIS.SERVERS") == nil && f.Live && ok(f) {
			return true
		}
		if period.Sleep(ctx, slowPoll) != nil {
			return false
		}
	}
}

// awaitDurable waits until a managed server would keep the data through a crash of its own or of its master. Redis rewrites its
// append-only file after a full sync, and would restart empty until then.
func (s *server) awaitDurable(ctx context.Context) error {
	for linked := time.Now(); ; {
		reply, err := s.doWhenLoaded(ctx, "INFO")
		if err != nil {
			return err
		}
		info := resp.ParseInfo(reply.Text())
		switch {
		case info["aof_last_bgrewrite_status"] != "ok":
			return fmt.Errorf("server %s cannot write its append-only file; check the free disk space of its machine", s.target.Addr)
		case s.master == nil || info["master_link_status"] == "up":
			if linked = time.Now(); info["aof_rewrite_in_progress"] == "0" && info["aof_rewrite_scheduled"] == "0" {
				return nil
			}
		case info["master_sync_in_progress"] == "1":
			linked = time.Now()
		case time.Since(linked) > idleLimit:
			return fmt.Errorf("server %s does not replicate from %s; see its log", s.target.Addr, s.master.target.Addr)
		}
		if err := period.Sleep(ctx, slowPoll); err != nil {
			return err
		}
	}
}

// identify fails if a managed server's address now belongs to another server, such as one of a later restore.
func (s *server) identify(ctx context.Context, c *resp.Client) error {
	if s.managedID == "" {
		return nil
	}
	reply, err := c.Do(ctx, "INFO", "server")
	if err == nil && !(topology.ManagedServer{ID: s.managedID}).RunsWith(resp.ParseInfo(reply.Text())["config_file"]) {
		return fmt.Errorf("another server responds at %s", s.target.Addr)
	}
	return err
}

// forgetCluster deletes the former cluster's label and promotion epoch from a managed master. For external servers, the import
// handles them.
func (s *server) forgetCluster(ctx context.Context) error {
	if s.managedID == "" || s.master != nil {
		return nil
	}
	_, err := s.do(ctx, "DEL", fence.GroupKey, fence.HeartbeatKey)
	return err
}

// externalTLS returns the TLS configuration that the cluster has after importing an export.
func (c Config) externalTLS(ctx context.Context, e admin.Export) (secure.Client, error) {
	cluster := admin.Export{Settings: map[string]string{}}
	err := c.call(ctx, &cluster, "CODIS.EXPORT")
	maps.Copy(cluster.Settings, e.Settings)
	return tlsOf(cluster), err
}
