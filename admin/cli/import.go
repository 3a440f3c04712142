package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"codis/admin"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/resp"
)

const (
	cutOverPoll     = 100 * time.Millisecond
	cutOverLimit    = 5 * time.Minute
	cutOverProgress = 5 * time.Second
)

// cutOver runs `codis import --cut-over`. The waiting happens in this process, not on the leader,
// so a cutover cannot start after the process was interrupted or killed.
func (s *session) cutOver(op *admin.Operation, args []string) error {
	ctx, stop := Interruptible(s.c.Context)
	defer stop()
	s.c.Context = ctx
	deadline := time.Now().Add(min(cutOverLimit, s.c.Duration("timeout")))
	for reported := (time.Time{}); ; {
		var blockers admin.Notes
		_, err := s.queryJSON(op, slices.Concat(args, []string{"DRYRUN", "NOWAIT"}), &blockers)
		var refusal *resp.ServerError
		switch {
		case ctx.Err() != nil:
			return errors.New("interrupted: the cutover was cancelled, and nothing was changed")
		case errors.As(err, &refusal) && strings.Contains(refusal.Error(), "NOWAIT"):
			s.progress("warning: the cluster runs an earlier release, so interrupting this command does not cancel the cutover")
			return s.showImport(op, args)
		case err != nil:
			return err
		case len(blockers.Notes) == 0:
			s.progress("Cutting over; this cannot be interrupted. If it fails without a reply, undo it with CONFIG SET min-slaves-to-write 0 on each old master.")
			s.c.Context = context.WithoutCancel(ctx)
			err = s.showImport(op, slices.Concat(args, []string{"NOWAIT"}))
			s.c.Context = ctx
			if !errors.As(err, &refusal) || refusal.Code != string(topology.CodeBusy) || time.Now().After(deadline) {
				return err
			}
			s.progress("waiting: " + refusal.Error()) // a client has reconnected
		case time.Now().After(deadline):
			return &resp.ServerError{Code: string(topology.CodeBusy), Text: fmt.Sprintf("BUSY timed out: %s; nothing was changed", strings.Join(blockers.Notes, "; "))}
		case time.Since(reported) > cutOverProgress:
			reported = time.Now()
			s.progress("waiting (Ctrl-C cancels): " + strings.Join(blockers.Notes, "; "))
		}
		_ = period.Sleep(ctx, cutOverPoll)
	}
}

// showImport runs an import and reports periodically that it is still running.
func (s *session) showImport(op *admin.Operation, args []string) error {
	var reporter sync.WaitGroup
	done, start := make(chan struct{}), time.Now()
	defer reporter.Wait()
	defer close(done)
	reporter.Go(func() {
		for {
			select {
			case <-done:
				return
			case <-time.After(2 * cutOverProgress):
				s.progress(fmt.Sprintf("waiting for the leader to check the servers, replicas and keys (%v)", time.Since(start).Round(time.Second)))
			}
		}
	})
	return s.show(op, args)
}
