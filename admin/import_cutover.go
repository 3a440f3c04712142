package admin

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"codis/migrate/audit"
	"codis/migrate/failover"
	"codis/migrate/redis"
	"codis/migrate/writefence"
	"codis/raftstore/topology"
	"codis/router/bytesize"
)

// heir is the replica that takes the place of a master which stays outside the cluster.
type heir struct {
	group int
	failover.Succession
	// old and facts are what the old master and the heir said of themselves.
	old, facts redis.Facts
	// others follow the old master, too, and are to follow the heir.
	others []redis.Target
	// fence and promoted record how far the cutover has progressed.
	fence    *writefence.Fence
	promoted bool
}

// follows says whether a server is a replica of the old master.
func (h *heir) follows(f redis.Facts) bool {
	if f.Role != redis.RoleReplica {
		return false
	}
	if f.MasterRunID != "" && h.old.RunID != "" {
		return f.MasterRunID == h.old.RunID
	}
	return f.MasterAddr == h.old.Addr
}

// after returns what a server will say of itself when the heir is the master.
func (h *heir) after(f redis.Facts) redis.Facts {
	if f.RunID == h.facts.RunID {
		f.Role, f.MasterAddr, f.MasterRunID, f.MasterRole = redis.RoleMaster, "", "", redis.RoleUnknown
		return f
	}
	f.MasterAddr, f.MasterRunID, f.MasterRole = h.facts.Addr, h.facts.RunID, redis.RoleMaster
	return f
}

func (h *heir) String() string {
	version := ""
	if h.old.Version != "" {
		version = " (version " + h.old.Version + ")"
	}
	return fmt.Sprintf("group %d: %s replaces %s%s", h.group, h.facts.Addr, h.old.Addr, version)
}

const (
	// cutOverShare is the part of its time that an import waits for heirs, and for clients to be gone.
	cutOverShare = 0.5
	cutOverPoll  = 50 * time.Millisecond
)

// tellHeirs notes how far each heir is.
func (o *Ops) tellHeirs(ctx context.Context, done *Notes, heirs []heir) error {
	return o.eachHeir(heirs, func(h *heir) (string, error) {
		now, err := o.standing(ctx, h)
		if err != nil {
			return "", err
		}
		if waits := now.Waits(); waits != "" {
			return fmt.Sprintf("%s with CUTOVER, which would wait: %s", h, waits), nil
		}
		return fmt.Sprintf("%s with CUTOVER, and is in sync", h), nil
	}, func(text string) { done.notef("%s", text) })
}

// eachHeir asks for a text for each heir, all at the same time, and passes on those that are not empty, in their order. It
// returns the first error.
func (o *Ops) eachHeir(heirs []heir, ask func(*heir) (string, error), tell func(string)) error {
	texts, errs := make([]string, len(heirs)), make([]error, len(heirs))
	var wg sync.WaitGroup
	for i := range heirs {
		wg.Go(func() { texts[i], errs[i] = ask(&heirs[i]) })
	}
	wg.Wait()
	for i, err := range errs {
		if err != nil {
			return serverError(err, fmt.Sprintf("group %d", heirs[i].group))
		}
		if texts[i] != "" {
			tell(texts[i])
		}
	}
	return nil
}

// cutOver promotes the heirs, and points the other replicas at them.
func (o *Ops) cutOver(ctx context.Context, done *Notes, heirs []heir) error {
	if err := o.promoteHeirs(ctx, done, heirs); err != nil {
		return err
	}
	// Nobody is served by now, so a replica that can't follow is left behind.
	ctx, cancel := share(ctx, cutOverShare)
	defer cancel()
	return o.eachHeir(heirs, func(h *heir) (string, error) {
		var why []string
		for _, other := range h.others {
			if _, err := o.cfg.Redis.BeginFollow(ctx, failover.FollowRequest{Replica: other, Master: h.Heir}); err != nil {
				why = append(why, err.Error())
			}
		}
		if why == nil {
			return "", nil
		}
		return fmt.Sprintf("warning: group %d: %s", h.group, strings.Join(why, "; ")), nil
	}, func(text string) { done.notef("%s", text) })
}

// succeeded adds the promoted servers to an error, because a retry must name them as the masters.
func succeeded(err error, heirs []heir) error {
	var list []string
	for _, h := range heirs {
		if h.promoted {
			list = append(list, fmt.Sprintf("%s for %s", h.facts.Addr, h.old.Addr))
		}
	}
	if list == nil {
		return err
	}
	return fmt.Errorf("%w (these servers are already masters with all data; put their addresses into the file and import it again: %s)", err, strings.Join(list, ", "))
}

// standing returns the heir's progress. It fails if promoting the heir would lose data.
func (o *Ops) standing(ctx context.Context, h *heir) (failover.Standing, error) {
	now, err := o.cfg.Redis.Stand(ctx, h.Succession)
	if err != nil {
		return now, err
	}
	if err := o.cfg.Redis.CheckReplica(ctx, audit.Link{Replica: h.Heir, Master: h.Old}); err != nil {
		return now, err
	}
	s, err := o.cfg.Redis.Sample(ctx, h.Heir)
	if err == nil && s.Evicts() && s.Used > s.MaxMemory { // only a replica ignores the limit
		err = fmt.Errorf("%w: %s uses %s and would evict keys once promoted (%s); raise its maxmemory", audit.ErrEvicts, s.Addr, bytesize.Format(s.Used), s.Limit())
	}
	return now, err
}

// cutOverBlockers lists what the cutover has to wait for.
func (o *Ops) cutOverBlockers(ctx context.Context, heirs []heir) (blockers []string, err error) {
	err = o.eachHeir(heirs, func(h *heir) (string, error) {
		now, err := o.standing(ctx, h)
		if err != nil || now.Waits() == "" {
			return "", err
		}
		return fmt.Sprintf("%s, but %s", h, now.Waits()), nil
	}, func(text string) { blockers = append(blockers, text) })
	return blockers, err
}

func cutOverBlocked(blockers []string) error {
	return refuse(topology.CodeBusy, "stop the clients of the old servers, such as Codis 3 proxies, and retry; nothing was changed", "%s", strings.Join(blockers, "; "))
}

// checkHeirs fails unless the cutover can start now.
func (o *Ops) checkHeirs(ctx context.Context, heirs []heir) error {
	blockers, err := o.cutOverBlockers(ctx, heirs)
	if err == nil && blockers != nil {
		return cutOverBlocked(blockers)
	}
	return err
}

// awaitHeirs waits until the old masters have no clients and the heirs have all of their data.
func (o *Ops) awaitHeirs(ctx context.Context, heirs []heir) error {
	ctx, cancel := share(ctx, cutOverShare)
	defer cancel()
	told := time.Now()
	for last := []string(nil); ; {
		waits, err := o.cutOverBlockers(ctx, heirs)
		if err != nil {
			if ctx.Err() == nil || last == nil {
				return err
			}
			waits = last // the time was over before all had answered
		}
		if last = waits; waits == nil {
			return nil
		}
		if time.Since(told) > 5*time.Second {
			told = time.Now()
			o.log.Info("import is waiting", "for", strings.Join(waits, "; "))
		}
		select {
		case <-time.After(cutOverPoll): // the servers do not notify
		case <-ctx.Done():
			return cutOverBlocked(waits)
		}
	}
}
