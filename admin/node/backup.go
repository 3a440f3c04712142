package node

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"codis/admin"
	"codis/admin/backup"
	"codis/admin/config"
	"codis/migrate/redis"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/resp"
)

const (
	destinationTimeout = 8 * time.Second
	// stagingDir holds a backup until it has been uploaded.
	stagingDir = "backup-staging.codis"
	// backupCaller is the author of a scheduled backup's commands.
	backupCaller = "scheduled backup"
)

// testDestination returns warnings about a destination of a cluster's backups, or why this node cannot store any there.
func (n *Node) testDestination(ctx context.Context, d admin.BackupDestination, cluster string) (warnings []string, problem string) {
	if dir, _ := filepath.Abs(n.Config.Dir); strings.HasPrefix(filepath.Clean(d.To)+"/", dir+"/") {
		return nil, d.To + " is in the node's data directory, whose files the node may delete"
	}
	ctx, cancel := context.WithTimeout(ctx, destinationTimeout)
	defer cancel()
	c := backup.Config{Dir: d.To, Endpoint: d.Endpoint}
	if err := backup.CheckDestination(ctx, c); errors.Is(err, backup.ErrDeleteDenied) {
		warnings = append(warnings, "warning: the bucket denies deletion, so backup-keep has no effect; expire old backups with a lifecycle rule")
	} else if err != nil {
		return nil, err.Error()
	}
	list, _ := backup.List(ctx, c) // after a timeout, it has the newest backups
	if warning := backup.SharingWarning(list, cluster); warning != "" {
		warnings = append(warnings, warning)
	}
	return warnings, ""
}

// checkDestination implements admin.Safety.CheckDestination.
func (n *Node) checkDestination(ctx context.Context, d admin.BackupDestination) map[string]error {
	results := map[string]error{}
	for reply := range n.queryKept(ctx, keptRequest{Destination: &d}) {
		if results[reply.Located] = nil; reply.Error != "" {
			results[reply.Located] = errors.New(reply.Error)
		} else if reply.Warnings != nil {
			results[reply.Located] = reply.Warnings
		}
	}
	return results
}

// startBackups takes the backups that the leader asks this node for.
func (n *Node) startBackups(context.Context, *config.Ports) error {
	_ = os.RemoveAll(filepath.Join(n.Config.Dir, stagingDir)) // a failure only wastes space
	ctx, cancel := context.WithCancel(n.ctx)
	changed, unsubscribe := n.store.Subscribe()
	var running sync.WaitGroup
	running.Go(func() {
		for ctx.Err() == nil {
			var retry <-chan time.Time
			if s, current := n.leasedState(); s.Backups.Attempt.Running && s.Backups.Attempt.Node == n.store.ID() {
				if retry = time.After(time.Second); current {
					n.takeBackup(ctx, s)
				}
			}
			select {
			case <-changed:
			case <-retry:
			case <-ctx.Done():
			}
		}
	})
	n.onStop("backups", func(context.Context) error {
		cancel()
		running.Wait()
		unsubscribe()
		return nil
	})
	return nil
}

// takeBackup runs the attempt in s, and reports its result.
func (n *Node) takeBackup(parent context.Context, s *topology.State) {
	a, staging := s.Backups.Attempt, filepath.Join(n.Config.Dir, stagingDir)
	ctx, cancel := context.WithCancelCause(parent)
	var watching sync.WaitGroup
	watching.Go(func() { cancel(n.watchBackup(ctx, a)) })
	var taken backup.Taken
	err := os.MkdirAll(staging, 0o700)
	if err == nil {
		taken, err = backup.Take(ctx, n.backupConfig(s, staging))
	}
	if err != nil {
		err = cmp.Or(context.Cause(ctx), err)
	}
	cancel(nil)
	watching.Wait()
	done := taken.Record(taken.Location, s.Format, a.Node)
	done.Attempt = a.ID
	result := topology.Body(done)
	if err != nil {
		n.log.Warn("the scheduled backup has failed", "to", a.To, "error", err)
		result = topology.BackupFailed{Attempt: a.ID, Error: err.Error()}
	} else {
		n.log.Info("took a scheduled backup", "location", taken.Location, "notes", taken.Notes)
	}
	for parent.Err() == nil {
		if out, err := n.store.Propose(parent, topology.Command{Who: backupCaller, Body: result}); err == nil {
			_ = n.store.WaitEpoch(parent, out.Epoch) // it fails only during a shutdown
			return
		}
		_ = period.Sleep(parent, time.Second) // there is no leader
	}
}

// watchBackup returns why a running backup must stop, or nil once ctx is done.
func (n *Node) watchBackup(ctx context.Context, a topology.BackupAttempt) error {
	for {
		if now := n.store.State().Backups.Attempt; now.ID != a.ID || !now.Running {
			return errors.New("the leader has abandoned it")
		}
		if n.journal.Load().Room() < 0 { // the servers' files need the rest
			return errors.New("the disk of node " + a.Node + " is nearly full")
		}
		if period.Sleep(ctx, 50*time.Millisecond) != nil {
			return nil
		}
	}
}

func (n *Node) backupConfig(s *topology.State, staging string) backup.Config {
	d := admin.BackupDestinationOf(s.Settings)
	c := backup.Config{Dir: d.To, Endpoint: d.Endpoint, Staging: staging, Keep: s.Settings.Int("backup-keep"), Scheduled: true, Ask: n.askLocally}
	c.AuthOf = func(group int) topology.Credentials { return redis.TargetFor(s, group, "").Auth }
	newer := 1
	for _, b := range slices.Backward(s.Backups.List) {
		if !s.Exists(b) || !b.IsIn(d.To) || b.Protected() {
			continue
		}
		if newer++; newer == c.Keep {
			c.Expired = backup.Began(b.Location)
		}
	}
	return c
}

// askLocally implements backup.Config.Ask.
func (n *Node) askLocally(ctx context.Context, command ...string) ([]byte, error) {
	args := [][]byte{[]byte("CODIS.JSON")}
	for _, arg := range command {
		args = append(args, []byte(arg))
	}
	reply, _, err := resp.ParseReply(n.ops.Load().ServeRESP(ctx, backupCaller, args))
	return reply.Str, cmp.Or(err, reply.Err())
}

func (n *Node) registerBackupMetrics(context.Context, *config.Ports) error {
	n.metrics.MustRegister(
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "codis_backup_last_success_timestamp_seconds", Help: "Completion time of the last verified backup, in Unix seconds; 0 if there is none.",
		}, func() float64 { return float64(n.store.State().LastBackup().At / 1000) }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "codis_backup_max_age_seconds", Help: "Effective value of the setting backup-max-age.",
		}, func() float64 { return n.store.State().BackupMaxAge().Seconds() }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "codis_backup_consecutive_failures", Help: "Scheduled backups that have failed since the last successful one.",
		}, func() float64 { return float64(n.store.State().BackupFailures()) }),
	)
	return nil
}
