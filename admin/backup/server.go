package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"os"
	"strings"
	"time"

	"codis/migrate/audit"
	"codis/migrate/failover"
	"codis/migrate/rdb"
	"codis/migrate/redis"
	"codis/raftstore/period"
	"codis/router/bytesize"
	"codis/router/resp"
	"codis/router/secure"
)

// server is a redis-server that a backup is restored onto.
type server struct {
	target redis.Target
	file   *dataFile
	// master is the server that this one replicates from, or nil if this is the group's master.
	master *server
	// replID is shared within a group, so that replicas need only a partial resync.
	replID []byte

	// managedID is empty for an external server.
	managedID string

	// The following fields are set by check.
	facts      redis.Facts
	before     audit.Sample
	rdbVersion int
	empty      bool
	// settings holds the original values of the settings that the restore changes.
	settings map[string]string

	feed *feed
	// staging is set while the server temporarily holds a backup file for resharding.
	staging bool
	// filled is set if the server may hold restored data. The rewritten field is set if its config file may contain a replicaof
	// line.
	filled, rewritten bool
	notes             []string
}

func (s *server) notef(format string, args ...any) {
	s.notes = append(s.notes, fmt.Sprintf(format, args...))
}

// do sends one command on a new connection: a server may close idle ones during a long load.
func (s *server) do(ctx context.Context, command ...string) (resp.Reply, error) {
	c, err := redis.Dial(ctx, s.target)
	if err != nil {
		return resp.Reply{}, err
	}
	defer c.Close()
	if err := s.identify(ctx, c); err != nil {
		return resp.Reply{}, err
	}
	// An abandoned command could arrive after the rollback, so cancellation waits for the reply.
	return c.Do(context.WithoutCancel(ctx), command...)
}

// doWhenLoaded retries a command while the server is loading, or too busy to reply.
func (s *server) doWhenLoaded(ctx context.Context, command ...string) (resp.Reply, error) {
	for replied := time.Now(); ; {
		reply, err := s.do(ctx, command...)
		var refusal *resp.ServerError
		switch timeout := errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, context.DeadlineExceeded); {
		case errors.As(err, &refusal) && refusal.Code == "LOADING":
			replied = time.Now()
		case !timeout || time.Since(replied) > idleLimit:
			return reply, err
		}
		if err := period.Sleep(ctx, slowPoll); err != nil {
			return reply, err
		}
	}
}

// recoverStranded empties a server that a killed restore left configured as its replica. This is safe: the restore's masterauth
// proves that the server was empty beforehand, and as a replica it has accepted no writes since.
func (s *server) recoverStranded(ctx context.Context) error {
	now, stranded := s.stranded(ctx)
	if !stranded {
		return nil // server.check reports an unreachable server later
	}
	if conn, err := (&net.Dialer{Timeout: time.Second}).DialContext(ctx, "tcp", now.MasterAddr); err == nil {
		conn.Close()
		return fmt.Errorf("server %s: %w: another restore, at %s, is loading it", now.Addr, ErrNotEmpty, now.MasterAddr)
	}
	s.filled, s.settings = true, map[string]string{"masterauth": s.target.Auth.Password}
	s.notef("group %d: discarded the data that an interrupted restore had left on %s", s.file.Group, now.Addr)
	return s.reset(ctx)
}

// stranded reports whether the server is the replica of a restore's feed.
func (s *server) stranded(ctx context.Context) (audit.Sample, bool) {
	now, err := audit.Take(ctx, s.target)
	if err != nil || now.Role != redis.RoleReplica {
		return now, false
	}
	auth, err := s.doWhenLoaded(ctx, "CONFIG", "GET", "masterauth")
	return now, err == nil && len(auth.Array) == 2 && strings.HasPrefix(auth.Array[1].Text(), secretPrefix)
}

// check verifies that the server can hold the file, without changing it. External replicas that cannot be
// attached are left to the import, which reports them.
func (s *server) check(ctx context.Context) (err error) {
	s.facts, err = redis.Inspect(ctx, s.target)
	if err == nil && s.master != nil {
		_, err = failover.CheckAttach(failover.Attach{Candidate: s.facts, Master: &s.master.facts, Databases: s.master.facts.Databases})
	}
	s.empty = err == nil && s.facts.ClientKeys() == 0 && s.facts.Role == redis.RoleMaster
	switch optional := s.master != nil && s.managedID == ""; {
	case err != nil && optional:
		return nil
	case err != nil:
		return err
	case !optional && !s.empty:
		return fmt.Errorf("server %s: %w: it is a %v with %d keys, and a restore needs an empty master (REPLICAOF NO ONE and FLUSHALL make it one, deleting its keys)",
			s.target.Addr, ErrNotEmpty, s.facts.Role, s.facts.ClientKeys())
	}
	c, err := redis.Dial(ctx, s.target)
	if err != nil {
		return err
	}
	defer c.Close()
	if s.before, err = audit.Read(ctx, c); err != nil {
		return err
	}
	if s.rdbVersion, err = rdb.VersionOf(ctx, c); err != nil {
		return err
	}
	if err := s.checkFits(ctx, c); err != nil {
		return fmt.Errorf("%s: %w", rdbName(s.file.Group), err)
	}
	if !s.empty {
		s.notef("group %d: %s was already a replica and syncs from its master; `codis groups` shows its progress", s.file.Group, s.target.Addr)
		return nil
	}
	return s.saveSettings(ctx, c)
}

// recheck verifies that the server can hold a file that has changed since check.
func (s *server) recheck(ctx context.Context) error {
	c, err := redis.Dial(ctx, s.target)
	if err != nil {
		return err
	}
	defer c.Close()
	return s.checkFits(ctx, c)
}

func (s *server) checkFits(ctx context.Context, c *resp.Client) error {
	if err := rdb.CheckVersion(ctx, c, s.file.format.Version); err != nil {
		return err
	}
	if s.master != nil && s.master.rdbVersion != 0 {
		if err := rdb.CheckVersion(ctx, c, s.master.rdbVersion); err != nil {
			return fmt.Errorf("replicate from %s: %w", s.master.target.Addr, err)
		}
	}
	for db := range s.file.Keyspace {
		if s.facts.Known && db >= s.facts.Databases {
			return fmt.Errorf("it has keys in database %d, but server %s has only %d databases; raise --databases, or restart an external server with more", db, s.target.Addr, s.facts.Databases)
		}
	}
	if !s.staging && s.before.Evicts() && audit.MinMemory(s.file.Memory) > s.before.MaxMemory {
		return s.tooSmall(s.before, s.file.Memory)
	}
	return nil
}

func (s *server) tooSmall(now audit.Sample, need int64) error {
	fix := "raise its maxmemory"
	if s.managedID != "" {
		fix = "pass more --groups, or first run codis server config set maxmemory SIZE"
	}
	return fmt.Errorf("%w: it needs at least %s, so server %s would evict keys (%s); %s", audit.ErrEvicts, bytesize.Format(need), s.target.Addr, now.Limit(), fix)
}

// serveStale must be on to read from a staging server, which has no link to a master.
const serveStale = "replica-serve-stale-data"

const lazyFlush = "replica-lazy-flush"

func (s *server) saveSettings(ctx context.Context, c *resp.Client) error {
	names := []string{"masterauth", "masteruser"}
	if s.facts.HidesStale {
		names = append(names, serveStale)
	}
	if c.Secured() {
		names = append(names, "tls-replication")
	}
	s.settings = map[string]string{}
	for _, name := range names {
		r, err := c.Do(ctx, "CONFIG", "GET", name)
		if err != nil {
			return fmt.Errorf("a restore needs the CONFIG command: %w", err)
		}
		if len(r.Array) == 2 {
			s.settings[name] = r.Array[1].Text()
		}
	}
	return nil
}

func (s *server) configure(ctx context.Context, settings map[string]string) error {
	for name, value := range settings {
		if _, err := s.doWhenLoaded(ctx, "CONFIG", "SET", name, value); err != nil {
			return err
		}
	}
	return nil
}

// load makes the server replicate the file from this process, and verifies the result.
func (s *server) load(ctx context.Context, path string, m *meter) (err error) {
	file := s.file.temporary
	if file == nil {
		if file, err = os.Open(path); err != nil {
			return err
		}
		defer file.Close()
	}
	settings := map[string]string{"masterauth": s.feed.secret}
	if original, saved := s.settings[serveStale]; saved {
		if settings[serveStale] = original; s.staging {
			settings[serveStale] = "yes"
		}
	}
	if _, secured := s.settings["tls-replication"]; secured {
		settings["tls-replication"] = "no"
		if s.target.TLS.Cert != "" {
			settings["tls-replication"] = "yes"
			if s.feed.certificate, err = secure.Open(s.target.TLS.Files, slog.New(slog.DiscardHandler)); err != nil {
				return err
			}
		}
	}
	if err := s.configure(ctx, settings); err != nil {
		return err
	}
	host, port, _ := net.SplitHostPort(s.feed.listener.Addr().String())
	_, err = s.do(ctx, "REPLICAOF", host, port)
	if s.filled = s.filled || !isRefusal(err); err != nil {
		return err
	}
	if err := s.feed.serve(ctx, payload{replID: s.replID, size: s.file.Bytes, data: m.reader(ctx, io.NewSectionReader(file, 0, s.file.Bytes), s.file.Bytes)}); err != nil {
		return fmt.Errorf("load %s onto server %s: %w", rdbName(s.file.Group), s.target.Addr, err)
	}
	return s.compare(ctx)
}

// compare checks the loaded key counts against the manifest. It must run while the server is still a replica, which expires no
// keys, so that the counts match however old the backup is.
func (s *server) compare(ctx context.Context) error {
	now, err := audit.Take(ctx, s.target)
	if err != nil {
		return err
	}
	if err := now.LostSince(s.before); err != nil {
		return err
	}
	if !s.staging && now.MaxMemory > 0 && now.Used > now.MaxMemory {
		if now.Evicts() {
			return s.tooSmall(now, now.Used)
		}
		s.notef("warning: group %d: %s uses %s (%s) and rejects writes as a master until you raise the limit", s.file.Group, now.Addr, bytesize.Format(now.Used), now.Limit())
	}
	subject := fmt.Sprint("group ", s.file.Group)
	if s.staging {
		subject = "to redistribute " + rdbName(s.file.Group)
	}
	switch keys := now.Keyspace.Total().Keys - s.file.Reserved; {
	case s.file.unlisted || s.file.Approximate:
		s.notef("%s: %s loaded %d keys; the backup has no exact count to compare", subject, now.Addr, keys)
	case maps.Equal(now.Keyspace, s.file.Keyspace):
		s.notef("%s: %s loaded all %d keys", subject, now.Addr, keys)
	default:
		return fmt.Errorf("server %s %w: it loaded %d keys, and %s records %d (by database: %+v and %+v)", now.Addr, ErrMismatch, keys, manifestFile, s.file.Keys, now.Keyspace, s.file.Keyspace)
	}
	return nil
}

// promote makes a group's master writable, with the masterauth that it needs after a failover.
func (s *server) promote(ctx context.Context) error {
	if s.master != nil {
		return nil
	}
	if _, err := s.doWhenLoaded(ctx, "REPLICAOF", "NO", "ONE"); err != nil {
		return err
	}
	settings := maps.Clone(s.settings)
	settings["masterauth"] = s.target.Auth.Password
	return cmp.Or(s.configure(ctx, settings), s.forgetCluster(ctx))
}

// follow points a replica at its master.
func (s *server) follow(ctx context.Context) error {
	if s.master == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, idleLimit)
	defer cancel()
	if original, saved := s.settings[lazyFlush]; saved {
		if err := s.configure(ctx, map[string]string{lazyFlush: original}); err != nil {
			return err
		}
	}
	if _, err := s.do(ctx, "PING"); err != nil { // BeginFollow does not identify the server
		return err
	}
	s.rewritten = true
	_, err := failover.BeginFollow(ctx, failover.FollowRequest{Replica: s.target, Master: s.master.target})
	return err
}

// audit fails if the server may have lost data since the restore started.
func (s *server) audit(ctx context.Context) error {
	now, err := audit.Take(ctx, s.target)
	if err != nil {
		return err
	}
	if now.RunID != s.before.RunID {
		return fmt.Errorf("server %s restarted during the restore", now.Addr)
	}
	return now.LostSince(s.before)
}

// reset makes the server an empty master with its original settings.
func (s *server) reset(ctx context.Context) error {
	if err := errors.Join(s.flush(ctx), s.configure(ctx, s.settings)); err != nil {
		return fmt.Errorf("reset server %s: %w; run: %s", s.target.Addr, err, s.undoCommand())
	}
	if s.rewritten {
		_, _ = s.do(ctx, "CONFIG", "REWRITE") // fails without a config file
	}
	return nil
}

func (s *server) flush(ctx context.Context) error {
	if !s.filled {
		return nil
	}
	for _, command := range [][]string{{"REPLICAOF", "NO", "ONE"}, {"FLUSHALL"}} {
		if _, err := s.doWhenLoaded(ctx, command...); err != nil {
			return err
		}
	}
	s.filled = false
	_, _ = s.do(ctx, "FUNCTION", "FLUSH") // the command does not exist before Redis 7
	_, _ = s.do(ctx, "SAVE")              // replaces the received file, which a restart would load
	return nil
}

// undoCommand returns a shell command that makes the server an empty master.
func (s *server) undoCommand() string {
	host, port, _ := net.SplitHostPort(s.target.Addr)
	cli := fmt.Sprintf("redis-cli -h %s -p %s", host, port)
	text := fmt.Sprintf(`%s REPLICAOF NO ONE; %[1]s FLUSHALL; %[1]s CONFIG SET masterauth "$REDISCLI_AUTH"`, cli)
	if value, ok := s.settings["tls-replication"]; ok {
		text += fmt.Sprintf("; %s CONFIG SET tls-replication %s", cli, value)
	}
	return text
}
