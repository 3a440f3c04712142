package backup

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"strconv"
	"time"

	"codis/migrate/audit"
	"codis/migrate/fence"
	"codis/migrate/redis"
	"codis/migrate/stream"
	"codis/raftstore/period"
	"codis/router/resp"
)

const (
	// maxPause limits how long writes are paused. The pause ends as soon as all servers have forked.
	maxPause = time.Second
	// idleLimit is how long a server may send nothing. It sends newlines while it saves or loads.
	idleLimit = time.Minute
	// scanLimit is how long a temporary server may take to reply, such as with a very large value.
	scanLimit = 10 * time.Minute
	// fastPoll is the polling interval while writes are paused, and slowPoll the usual one.
	fastPoll = 2 * time.Millisecond
	slowPoll = 100 * time.Millisecond
)

// snapshot transfers one group's data to a file.
type snapshot struct {
	group group
	// excluded holds the replicas that must not be used, with the reason.
	excluded map[string]error
	master   *resp.Client
	// source is the server to snapshot: a healthy replica if there is one, so that the master need not fork, and otherwise the
	// master.
	source *resp.Client
	// stream is a replication connection to source.
	stream *stream.Snapshot

	// databases is the master's number of databases, or 0 if it is unknown.
	databases   int
	masterRunID string
	pauseErr    error // why the master could not pause writes
	file        dataFile
}

// open chooses the source and waits until it can fork immediately.
func (s *snapshot) open(ctx context.Context, c Config) (err error) {
	c.Auth = cmp.Or(s.group.Auth, c.Auth)
	if s.master, err = redis.Dial(ctx, c.target(s.group.Master)); errors.Is(err, redis.ErrUnreachable) && s.group.RemoteMaster {
		return cutOff(s.group.Site, err)
	} else if err != nil {
		return err
	}
	s.source = s.master
	master, err := redis.AskReplication(ctx, s.master)
	if err != nil {
		return err
	}
	if r, err := s.master.Do(ctx, "CONFIG", "GET", "databases"); err == nil && len(r.Array) == 2 { // CONFIG may be denied
		s.databases, _ = strconv.Atoi(r.Array[1].Text())
	}
	for _, addr := range s.group.Replicas {
		if s.excluded[addr] != nil {
			continue
		}
		replica, err := openReplica(ctx, c.target(addr), master.ReplID)
		if err == nil {
			s.source = replica
			break
		}
		s.excluded[addr] = err
	}
	if s.group.RemoteMaster {
		if err := s.checkRemote(ctx, master); err != nil {
			return err
		}
	}
	if err := s.awaitIdle(ctx); err != nil {
		return err
	}
	conn, err := redis.Dial(ctx, c.target(s.source.Addr()))
	if err != nil {
		return err
	}
	s.stream, err = stream.NewSnapshot(ctx, conn)
	return err
}

func isRefusal(err error) bool { return errors.As(err, new(*resp.ServerError)) }

func openReplica(ctx context.Context, t redis.Target, replID string) (*resp.Client, error) {
	replica, err := redis.Dial(ctx, t)
	if err != nil {
		return nil, err
	}
	now, err := audit.Read(ctx, replica)
	if err == nil {
		err = checkReplica(now, replID)
	}
	if err != nil {
		replica.Close()
		return nil, err
	}
	return replica, nil
}

func checkReplica(now audit.Sample, replID string) error {
	if !now.LinkUp || now.Syncing || now.ReplID != replID {
		return fmt.Errorf("%s is not in sync with its master", now.Addr)
	}
	return now.Diverged()
}

// awaitIdle waits until the source has no child process, because Redis runs only one at a time.
func (s *snapshot) awaitIdle(ctx context.Context) error {
	for {
		r, err := s.source.Do(ctx, "INFO", "persistence")
		if err != nil {
			return err
		}
		info := resp.ParseInfo(r.Text())
		if info["rdb_bgsave_in_progress"] != "1" && info["aof_rewrite_in_progress"] != "1" {
			return nil
		}
		if err := period.Sleep(ctx, slowPoll); err != nil {
			return err
		}
	}
}

func (s *snapshot) close() {
	if s.source != nil && s.source != s.master {
		s.source.Close()
	}
	if s.master != nil {
		s.master.Close()
	}
	if s.stream != nil {
		s.stream.Close()
	}
}

// beginAll starts all snapshots while writes are paused on every master. Its timeout is as long as the pauses and starts before
// them, so no pause can expire while it runs.
func beginAll(ctx context.Context, snapshots []*snapshot) error {
	tooSlow := fmt.Errorf("%w: the servers took more than %v to start their snapshots", errAgain, maxPause)
	ctx, cancel := context.WithTimeout(ctx, maxPause)
	defer cancel()
	defer func() {
		_ = each(snapshots, func(s *snapshot) error { // the pause also expires on its own
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), maxPause)
			defer cancel()
			_, err := s.master.Do(ctx, "CLIENT", "UNPAUSE")
			return err
		})
	}()
	err := each(snapshots, func(s *snapshot) error {
		_, err := s.master.Do(ctx, "CLIENT", "PAUSE", strconv.FormatInt(maxPause.Milliseconds(), 10), "WRITE") // Redis 6.2 and later
		if isRefusal(err) {
			s.pauseErr, err = err, nil
		}
		return err
	})
	if err == nil {
		err = each(snapshots, func(s *snapshot) error { return s.begin(ctx) })
	}
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) {
		return tooSlow
	}
	return err
}

// begin waits for the source to reach the master's offset, makes it fork, and records its key counts.
func (s *snapshot) begin(ctx context.Context) error {
	master, err := audit.Read(ctx, s.master)
	if err != nil {
		return err
	}
	if s.masterRunID = master.RunID; master.Role != redis.RoleMaster {
		return fmt.Errorf("%w: the master of group %d, %s, is currently a replica; see codis info", errAgain, s.group.ID, master.Addr)
	}
	before, err := audit.Read(ctx, s.source)
	for err == nil && before.Offset < master.Offset {
		if err = period.Sleep(ctx, fastPoll); err == nil {
			before, err = audit.Read(ctx, s.source)
		}
	}
	if err != nil {
		return err
	}
	offset, err := s.stream.Fork(ctx)
	if errors.Is(err, stream.ErrRefused) {
		return s.cannotSave(err)
	} else if err != nil {
		return s.explain(err)
	}
	if offset < master.Offset {
		return fmt.Errorf("%w: server %s offered an older snapshot that it was saving for another replica", errAgain, s.source.Addr())
	}
	after, err := audit.Read(ctx, s.source)
	if err != nil {
		return err
	}
	if s.source != s.master {
		err := checkReplica(after, master.ReplID)
		// Key counts reveal a divergence even after a restart has reset the error counter.
		if err == nil && before.Offset == master.Offset && !maps.Equal(before.Keyspace, master.Keyspace) {
			err = fmt.Errorf("%w: the key counts of %s differ from its master's at the same offset; restart it empty", audit.ErrDiverged, before.Addr)
		}
		if err != nil {
			s.excluded[after.Addr] = err
			return fmt.Errorf("%w: %w", errAgain, err)
		}
	}
	s.file = dataFile{Group: s.group.ID, Source: after.Addr, Memory: after.Dataset, Keyspace: after.Keyspace}
	s.file.Approximate = !maps.Equal(before.Keyspace, after.Keyspace) || s.pauseErr != nil && after.Offset != offset
	reserved, err := s.source.Do(ctx, fence.CountPermanent()...)
	if err != nil && !isRefusal(err) {
		return err
	}
	s.file.Keys, s.file.Reserved = after.Keyspace.Total().Keys-reserved.Int, reserved.Int
	return nil
}

func (s *snapshot) explain(err error) error {
	return fmt.Errorf("save the snapshot of server %s: %w", s.source.Addr(), err)
}

// cannotSave returns the error for a source that has failed to fork or to save, as on a full disk. If the source is a replica, cannotSave
// excludes it and requests another attempt, so that one machine cannot prevent all backups.
func (s *snapshot) cannotSave(err error) error {
	if err = s.explain(err); s.source == s.master {
		return err
	}
	s.excluded[s.source.Addr()] = err
	return fmt.Errorf("%w: %w", errAgain, err)
}

// write stores the snapshot and records its size and checksum.
func (s *snapshot) write(ctx context.Context, c Config, m *meter) (err error) {
	defer context.AfterFunc(ctx, func() { s.stream.Close() })()
	if s.file.Bytes, err = s.stream.Size(); err != nil {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		return s.cannotSave(err)
	}
	sum := sha256.New()
	if err := c.writeFile(rdbName(s.group.ID), io.TeeReader(m.reader(ctx, s.stream, s.file.Bytes), sum)); err != nil {
		return s.explain(err)
	}
	s.file.SHA256 = hex.EncodeToString(sum.Sum(nil))
	return nil
}

func (s *snapshot) note() string {
	text := fmt.Sprintf("%s from %s", &s.file, s.source.Addr())
	if s.pauseErr != nil {
		text += "; not consistent with other groups, because its master cannot pause writes (" + s.pauseErr.Error() + ")"
	}
	return text
}
