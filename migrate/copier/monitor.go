package copier

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"codis/migrate/audit"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/bytesize"
)

// replicaWait limits how long the switchover waits for the target's replicas to catch up.
const replicaWait = 2 * time.Second

// monitor watches the target's servers for evictions, restarts and rejected replicated commands.
type monitor struct {
	place *Place
	warnf func(format string, args ...any)
	// servers has a nil entry for a server that cannot be reached directly. That is allowed,
	// because copying into Codis needs only a node.
	servers map[string]*monitored
	// masters and runIDs are the target's values at the previous check.
	masters []string
	runIDs  map[string]string
	// restarted names a master that has restarted or failed over, and so may have lost writes.
	restarted string
}

type monitored struct {
	target redis.Target
	last   audit.Sample
}

// check samples all servers, and fails if one has lost data since the previous check.
func (m *monitor) check(ctx context.Context) error {
	for _, addr := range m.masters {
		if !slices.Contains(m.place.Masters, addr) || m.servers[addr] == nil && m.runIDs[addr] != m.place.runIDs[addr] {
			m.restarted = addr
		}
	}
	m.masters, m.runIDs = m.place.Masters, m.place.runIDs
	for _, addr := range m.masters {
		master, err := m.sample(ctx, addr)
		if err != nil {
			return err
		}
		for _, replica := range master.Followers {
			if _, err := m.sample(ctx, replica); errors.As(err, new(permanentError)) {
				return err
			} else if err != nil {
				m.drop(ctx, replica, err)
			}
		}
	}
	return ctx.Err()
}

// sample takes a new sample of a server. It returns a zero Sample for a server that is not monitored.
func (m *monitor) sample(ctx context.Context, addr string) (audit.Sample, error) {
	s, known := m.servers[addr]
	if !known {
		return m.add(ctx, addr), nil
	}
	if s == nil {
		return audit.Sample{}, nil
	}
	now, err := audit.Take(ctx, s.target)
	if err != nil {
		return now, err
	}
	if err := now.LostSince(s.last); err != nil {
		return now, permanentError{fmt.Errorf("%w: %w", ErrIncomplete, err)}
	}
	if now.RunID != s.last.RunID && slices.Contains(m.masters, addr) {
		m.restarted = addr
	}
	s.last = now
	return now, nil
}

func (m *monitor) add(ctx context.Context, addr string) audit.Sample {
	t := m.place.master(addr)
	now, err := audit.Take(ctx, t)
	if errors.Is(err, redis.ErrAuth) { // --server-password may be meant for the source only
		t.Auth = topology.Credentials{}
		now, err = audit.Take(ctx, t)
	}
	if err != nil {
		m.drop(ctx, addr, err)
		return audit.Sample{}
	}
	if now.Evicts() {
		m.warnf("%s evicts keys when it is full (%s); the copy fails if that happens", addr, now.Limit())
	}
	if err := now.Diverged(); err != nil {
		m.warnf("%v", err)
	}
	m.servers[addr] = &monitored{target: t, last: now}
	return now
}

func (m *monitor) drop(ctx context.Context, addr string, why error) {
	if ctx.Err() == nil {
		m.servers[addr] = nil
		if e := (*redis.Error)(nil); errors.As(why, &e) && errors.Is(why, redis.ErrAuth) {
			e.Hint = "the password of managed servers is in servers/password in a node's data directory"
		}
		m.warnf("cannot monitor target server %s for evictions, restarts and replication errors (see --server-password and --server-tls): %v", addr, why)
	}
}

// complete reports whether all masters are monitored.
func (m *monitor) complete() bool {
	return !slices.ContainsFunc(m.masters, func(addr string) bool { return m.servers[addr] == nil })
}

// awaitReplicas is like check, but also waits for the replicas to reach their masters' current offsets.
func (m *monitor) awaitReplicas(ctx context.Context) error {
	if err := m.check(ctx); err != nil {
		return err
	}
	deadline := time.Now().Add(replicaWait)
	for _, addr := range m.masters {
		master := m.servers[addr]
		if master == nil {
			continue
		}
		for _, addr := range master.last.Followers {
			for s := m.servers[addr]; s != nil && s.last.Offset < master.last.Offset; {
				if time.Now().After(deadline) {
					m.warnf("target replica %s is still catching up, so its data is not verified", addr)
					break
				}
				if _, err := m.sample(ctx, addr); err != nil {
					return err
				}
				time.Sleep(time.Millisecond) // poll interval
			}
		}
	}
	return nil
}

// reachable returns the monitored servers, plus the entry address if some master is not monitored.
func (m *monitor) reachable() (servers []redis.Target) {
	for _, addr := range slices.Sorted(maps.Keys(m.servers)) {
		if s := m.servers[addr]; s != nil {
			servers = append(servers, s.target)
		}
	}
	if !m.complete() {
		servers = append(servers, m.place.entry)
	}
	return servers
}

// checkMemory fails if a dataset clearly exceeds the masters' combined memory limit.
func (m *monitor) checkMemory(dataset int64) error {
	var limit int64
	for _, addr := range m.masters {
		s := m.servers[addr]
		if s == nil || s.last.MaxMemory == 0 {
			return nil
		}
		limit += s.last.MaxMemory
	}
	if limit == 0 || audit.MinMemory(dataset) <= limit {
		return nil
	}
	return fmt.Errorf("%w: the source holds %s, and the target would evict or reject keys beyond %s; raise its maxmemory", audit.ErrEvicts, bytesize.Format(dataset), bytesize.Format(limit))
}
