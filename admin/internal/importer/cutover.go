package importer

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"codis/admin/internal/backend"
	"codis/admin/internal/operation"
	"codis/migrate/audit"
	"codis/migrate/failover"
	"codis/migrate/redis"
	"codis/migrate/writefence"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/bytesize"
)

// handover replaces an external master with one of its replicas, the candidate.
type handover struct {
	group int
	failover.Succession
	old, candidate redis.Facts
	// others are the remaining replicas of the old master.
	others []redis.Target
	// fence and promoted record how far the cutover has progressed.
	fence    *writefence.Fence
	promoted bool
}

// replicatesOld reports whether f describes a replica of the old master.
func (h *handover) replicatesOld(f redis.Facts) bool {
	if f.Role != redis.RoleReplica {
		return false
	}
	if f.MasterRunID != "" && h.old.RunID != "" {
		return f.MasterRunID == h.old.RunID
	}
	return f.MasterAddr == h.old.Addr
}

// after returns the facts that a server is expected to report once the handover is complete.
func (h *handover) after(f redis.Facts) redis.Facts {
	if f.RunID == h.candidate.RunID {
		f.Role, f.MasterAddr, f.MasterRunID, f.MasterRole = redis.RoleMaster, "", "", redis.RoleUnknown
		return f
	}
	f.MasterAddr, f.MasterRunID, f.MasterRole = h.candidate.Addr, h.candidate.RunID, redis.RoleMaster
	return f
}

func (h *handover) String() string {
	version := ""
	if h.old.Version != "" {
		version = " (version " + h.old.Version + ")"
	}
	return fmt.Sprintf("group %d: %s replaces %s%s", h.group, h.candidate.Addr, h.old.Addr, version)
}

const (
	// cutOverShare is the fraction of the remaining time that each wait may use.
	cutOverShare = 0.5
	cutOverPoll  = 50 * time.Millisecond
)

func (im *Importer) noteProgress(ctx context.Context, done *operation.Notes, handovers []handover) error {
	return im.eachHandover(handovers, func(h *handover) (string, error) {
		now, err := im.progress(ctx, h)
		if err != nil {
			return "", err
		}
		if waits := now.Waits(); waits != "" {
			return fmt.Sprintf("%s with CUTOVER, which would wait: %s", h, waits), nil
		}
		return fmt.Sprintf("%s with CUTOVER, and is in sync", h), nil
	}, func(text string) { done.Addf("%s", text) })
}

// eachHandover runs do concurrently, and reports non-empty results in order until the first error.
func (im *Importer) eachHandover(handovers []handover, do func(*handover) (string, error), report func(string)) error {
	texts, errs := make([]string, len(handovers)), make([]error, len(handovers))
	var wg sync.WaitGroup
	for i := range handovers {
		wg.Go(func() { texts[i], errs[i] = do(&handovers[i]) })
	}
	wg.Wait()
	for i, err := range errs {
		if err != nil {
			return operation.ServerError(err, fmt.Sprintf("group %d", handovers[i].group))
		}
		if texts[i] != "" {
			report(texts[i])
		}
	}
	return nil
}

// cutOver promotes the candidates and points the other replicas at them.
func (im *Importer) cutOver(ctx context.Context, done *operation.Notes, handovers []handover) error {
	if err := im.promote(ctx, done, handovers); err != nil {
		return err
	}
	// Clients are waiting, so a replica that fails is skipped.
	ctx, cancel := backend.WithTimeFraction(ctx, cutOverShare)
	defer cancel()
	return im.eachHandover(handovers, func(h *handover) (string, error) {
		var why []string
		for _, other := range h.others {
			if _, err := im.Redis.BeginFollow(ctx, failover.FollowRequest{Replica: other, Master: h.Heir}); err != nil {
				why = append(why, err.Error())
			}
		}
		if why == nil {
			return "", nil
		}
		return fmt.Sprintf("warning: group %d: %s", h.group, strings.Join(why, "; ")), nil
	}, func(text string) { done.Addf("%s", text) })
}

// withPromoted adds the promoted servers to an error, because a retry must name them as the masters.
func withPromoted(err error, handovers []handover) error {
	var list []string
	for _, h := range handovers {
		if h.promoted {
			list = append(list, fmt.Sprintf("%s for %s", h.candidate.Addr, h.old.Addr))
		}
	}
	if list == nil {
		return err
	}
	return fmt.Errorf("%w (these servers are already masters with all data; put their addresses into the file and import it again: %s)", err, strings.Join(list, ", "))
}

// progress returns the candidate's replication status. It fails if promotion would lose data.
func (im *Importer) progress(ctx context.Context, h *handover) (failover.Standing, error) {
	now, err := im.Redis.Stand(ctx, h.Succession)
	if err != nil {
		return now, err
	}
	if err := im.Redis.CheckReplica(ctx, audit.Link{Replica: h.Heir, Master: h.Old}); err != nil {
		return now, err
	}
	s, err := im.Redis.Sample(ctx, h.Heir)
	if err == nil && s.Evicts() && s.Used > s.MaxMemory { // possible because replicas do not enforce maxmemory
		err = fmt.Errorf("%w: %s uses %s and would evict keys once promoted (%s); raise its maxmemory", audit.ErrEvicts, s.Addr, bytesize.Format(s.Used), s.Limit())
	}
	return now, err
}

// cutOverBlockers lists what the cutover has to wait for.
func (im *Importer) cutOverBlockers(ctx context.Context, handovers []handover) (blockers []string, err error) {
	err = im.eachHandover(handovers, func(h *handover) (string, error) {
		now, err := im.progress(ctx, h)
		if err != nil || now.Waits() == "" {
			return "", err
		}
		return fmt.Sprintf("%s, but %s", h, now.Waits()), nil
	}, func(text string) { blockers = append(blockers, text) })
	return blockers, err
}

func cutOverBlocked(blockers []string) error {
	return operation.Refuse(topology.CodeBusy, "stop the clients of the old servers, such as Codis 3 proxies, and retry; nothing was changed", "%s", strings.Join(blockers, "; "))
}

// checkReady fails unless the cutover can start now.
func (im *Importer) checkReady(ctx context.Context, handovers []handover) error {
	blockers, err := im.cutOverBlockers(ctx, handovers)
	if err == nil && blockers != nil {
		return cutOverBlocked(blockers)
	}
	return err
}

// awaitReady waits until the old masters have no clients and the candidates are in sync.
func (im *Importer) awaitReady(ctx context.Context, handovers []handover) error {
	ctx, cancel := backend.WithTimeFraction(ctx, cutOverShare)
	defer cancel()
	logged := time.Now()
	for last := []string(nil); ; {
		waits, err := im.cutOverBlockers(ctx, handovers)
		if err != nil {
			if ctx.Err() == nil || last == nil {
				return err
			}
			waits = last // timed out during a query
		}
		if last = waits; waits == nil {
			return nil
		}
		if time.Since(logged) > 5*time.Second {
			logged = time.Now()
			im.Log.Info("import is waiting", "for", strings.Join(waits, "; "))
		}
		if period.Sleep(ctx, cutOverPoll) != nil { // poll, because the servers send no notification
			return cutOverBlocked(waits)
		}
	}
}
