package backup

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"codis/admin"
	"codis/migrate/audit"
	"codis/raftstore/period"
	"codis/raftstore/topology"
)

// maxAttempts limits how often Save restarts because the topology changed or a server was busy.
const maxAttempts = 5

// errAgain is returned when another attempt may succeed.
var errAgain = errors.New("try again")

// Save writes a backup, reads it back, and returns a line about each file. After an error the
// directory is empty again.
func Save(ctx context.Context, c Config) ([]string, error) {
	release, err := c.claim()
	if err != nil {
		return nil, err
	}
	defer release()
	s := &saver{Config: c, excluded: map[string]error{}}
	defer s.close()
	if err := s.run(ctx); err != nil {
		if ctx.Err() != nil {
			err = fmt.Errorf("interrupted, no backup was written: %w", context.Cause(ctx))
		}
		return nil, errors.Join(err, c.discard())
	}
	return s.notes, nil
}

// saver holds the state of one Save call.
type saver struct {
	Config
	// excluded holds the replicas that must not be used, with the reason.
	excluded     map[string]error
	snapshots    []*snapshot
	manifest     manifest
	table, users []byte
	notes        []string
}

func (s *saver) close() {
	for _, snap := range s.snapshots {
		snap.close()
	}
	s.snapshots = nil
}

// fromServers writes the data files from snapshots of the running servers.
func (s *saver) fromServers(ctx context.Context) error {
	err := s.receive(ctx)
	for try := 1; errors.Is(err, errAgain) && try < maxAttempts+len(s.excluded); try++ {
		s.close()
		if err = s.discard(); err == nil {
			err = s.receive(ctx)
		}
	}
	if err != nil {
		return err
	}
	for _, snap := range s.snapshots {
		s.manifest.Files, s.notes = append(s.manifest.Files, &snap.file), append(s.notes, snap.note())
		for _, addr := range snap.group.Replicas {
			if why := s.excluded[addr]; why != nil {
				s.notes = append(s.notes, fmt.Sprintf("warning: group %d: skipped a replica: %v", snap.group.ID, why))
			}
		}
	}
	return nil
}

// receive makes one attempt to start and store all snapshots.
func (s *saver) receive(ctx context.Context) error {
	defer func() {
		for _, snap := range s.snapshots {
			maps.Copy(s.excluded, snap.excluded)
		}
	}()
	if err := s.step("waiting for the servers to finish running saves and start their snapshots", func(*meter) error { return s.begin(ctx) }); err != nil {
		return err
	}
	return s.step("receiving snapshots", func(m *meter) error {
		return eachUntilError(ctx, s.snapshots, func(ctx context.Context, snap *snapshot) error { return snap.write(ctx, s.Config, m) })
	})
}

func (s *saver) run(ctx context.Context) error {
	write := s.fromServers
	if !s.At.IsZero() {
		write = s.fromJournal
	}
	if err := write(ctx); err != nil {
		return err
	}
	if err := s.checkFiles(ctx, s.manifest.Files); err != nil {
		return err
	}
	if s.users != nil {
		users, err := parseUsers(s.users)
		if err != nil {
			return err
		}
		s.manifest.UsersDigest = digestOf(users)
		if err := s.writeFile(usersFile, bytes.NewReader(s.users)); err != nil {
			return err
		}
	}
	if err := s.writeJSON(manifestFile, s.manifest); err != nil {
		return err
	}
	return s.writeJSON(tableFile, json.RawMessage(s.table))
}

func (s *saver) writeJSON(name string, v any) error {
	text, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return err
	}
	return s.writeFile(name, bytes.NewReader(append(text, '\n')))
}

// begin starts a snapshot of every group at the same instant, and reads the topology and users of that instant. Equal topologies
// before and after prove that nothing changed, because every step of a failover or migration waits until all nodes have applied it.
func (s *saver) begin(ctx context.Context) error {
	before, e, err := s.export(ctx)
	if err != nil {
		return err
	}
	site, err := s.siteOfNode(ctx, e)
	if err != nil {
		return err
	}
	s.tls = tlsOf(e)
	managed, denied := s.managedAccess(ctx, e)
	for _, g := range groupsAt(e, site) {
		if slices.Contains(managed.Groups, g.ID) {
			g.Auth.Password = managed.Password
		} else if s.AuthOf != nil {
			g.Auth = s.AuthOf(g.ID)
		}
		s.snapshots = append(s.snapshots, &snapshot{group: g, excluded: maps.Clone(s.excluded)})
	}
	err = eachUntilError(ctx, s.snapshots, func(ctx context.Context, snap *snapshot) error { return snap.open(ctx, s.Config) })
	if err == nil {
		err = beginAll(ctx, s.snapshots)
	} else if denied != nil {
		err = fmt.Errorf("%w; the password of managed servers is unavailable: %v", err, denied)
	}
	if err != nil {
		return err
	}
	var groups []admin.Group
	if err := s.call(ctx, &groups, "CODIS.GROUPS"); err != nil {
		return err
	}
	if err := s.checkSources(groups); err != nil {
		return err
	}
	if err := s.describe(ctx, e, groups); err != nil {
		return err
	}
	if _, err := s.siteOfNode(ctx, e); err != nil { // the lease may have expired
		return err
	}
	if s.table, _, err = s.export(ctx); err == nil && !bytes.Equal(before, s.table) {
		err = fmt.Errorf("%w: the topology changed while the snapshots were starting", errAgain)
	}
	return err
}

// describe starts the manifest, and reads the users.
func (s *saver) describe(ctx context.Context, e admin.Export, groups []admin.Group) (err error) {
	s.manifest = manifest{Format: manifestFormat, Created: time.Now().UTC().Truncate(time.Second), Slots: e.Slots, Rules: e.Rules}
	if s.manifest.layout, err = s.readLayout(ctx, groups); err != nil {
		return fmt.Errorf("read the server settings: %w", err)
	}
	if s.users = nil; hasUsers(e) {
		if s.users, err = s.Ask(ctx, "CODIS.USERS"); err != nil {
			return fmt.Errorf("read the users: %w", err)
		}
	}
	return nil
}

// managedAccess fetches the password of the managed servers. It fails without the admin role and on older nodes, in which case the
// backup uses Config.Auth.
func (s *saver) managedAccess(ctx context.Context, e admin.Export) (access admin.BackupAccess, err error) {
	if len(e.SecretsLeftOut) == 0 {
		return access, nil
	}
	text, err := s.Ask(ctx, "CODIS.BACKUP", "ACCESS")
	if err == nil {
		err = json.Unmarshal(text, &access)
	}
	return access, err
}

func (s *saver) readLayout(ctx context.Context, groups []admin.Group) (l layout, err error) {
	for _, snap := range s.snapshots {
		if n := snap.databases; n > 0 {
			l.Databases = min(n, cmp.Or(l.Databases, n))
		}
	}
	if !slices.ContainsFunc(groups, func(g admin.Group) bool { return g.Managed }) {
		return l, nil
	}
	var servers admin.Fleet
	var settings admin.Settings
	err = cmp.Or(s.call(ctx, &servers, "CODIS.SERVERS"), s.call(ctx, &settings, "CODIS.SERVER.CONFIG", "GET", "*"))
	l.Managed = &managedLayout{Replicas: servers.Replicas, Settings: map[string]string{}}
	for _, setting := range settings {
		if setting.Set || setting.Name == "maxmemory" { // a restore would replace a missing maxmemory with a share of the RAM
			l.Managed.Settings[setting.Name] = setting.String()
		}
	}
	return l, err
}

// checkSources checks the source servers against the cluster's records, which reveal problems that a server itself does not: a
// restarted master that the cluster has not accepted may be empty, and a diverged replica may have reset its error counter.
func (s *saver) checkSources(groups []admin.Group) error {
	recorded, replicated := map[string]admin.Server{}, map[string]bool{}
	for _, g := range groups {
		replicated[g.Master] = len(g.Servers) > 1
		for _, server := range g.Servers {
			recorded[server.Addr] = server
		}
	}
	for _, snap := range s.snapshots {
		if addr := snap.source.Addr(); snap.source != snap.master && recorded[addr].State == "diverged" {
			s.excluded[addr] = fmt.Errorf("%w: %s; see codis info", audit.ErrDiverged, addr)
			return fmt.Errorf("%w: %w", errAgain, s.excluded[addr])
		}
		if id := recorded[snap.group.Master].RunID; id != "" && id != snap.masterRunID && replicated[snap.group.Master] {
			return fmt.Errorf("master %s of group %d has restarted and may have older data than its replicas; see codis info, and retry when the group has recovered", snap.group.Master, snap.group.ID)
		}
	}
	return nil
}

// jobPoll is the interval at which a backup checks whether the job of an automatic rule has finished.
const jobPoll = 200 * time.Millisecond

// jobs returns the cluster's jobs, once none is adding an automatic rule and making progress.
func (c Config) jobs(ctx context.Context) ([]admin.Job, error) {
	for {
		text, err := c.Ask(ctx, "CODIS.JOBS")
		var jobs []admin.Job
		if err == nil {
			err = json.Unmarshal(text, &jobs)
		}
		if err != nil || !slices.ContainsFunc(jobs, func(j admin.Job) bool { return j.Automatic && j.State == string(topology.JobRunning) && !j.Blocked }) {
			return jobs, err
		}
		if period.Sleep(ctx, jobPoll) != nil {
			return nil, ctx.Err()
		}
	}
}

// export returns the cluster's topology, raw and parsed. It fails during a migration.
func (c Config) export(ctx context.Context) (text []byte, e admin.Export, err error) {
	jobs, err := c.jobs(ctx)
	if err != nil {
		return nil, e, err
	}
	for _, job := range jobs {
		if len(job.Batches) > 0 || job.Rule != "" && job.EndedAt == nil {
			err := fmt.Errorf("%w: wait for job %d (codis job %d wait), or cancel it", ErrMoving, job.ID, job.ID)
			if job.Reason != "" {
				err = fmt.Errorf("%w; %s", err, job.Reason)
			}
			return nil, e, err
		}
	}
	if text, err = c.Ask(ctx, "CODIS.EXPORT"); err != nil {
		return nil, e, err
	}
	if err := json.Unmarshal(text, &e); err != nil {
		return nil, e, err
	}
	if len(e.Groups) == 0 {
		return nil, e, errNoGroups
	}
	return text, e, nil
}

var errNoGroups = errors.New("the cluster has no groups")
