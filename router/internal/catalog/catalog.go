// Package catalog keeps a node's command catalog up to date with the masters' replies to COMMAND.
package catalog

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"codis/router/command"
	"codis/router/internal/routing"
	"codis/router/resp"
)

const (
	// maxAge is how long the catalog counts as fresh. It is short because a module can be loaded at any time.
	maxAge = time.Second
	// timeout bounds the wait for a hung server.
	timeout = 3 * time.Second
)

// Learner maintains the catalog. It is safe for concurrent use.
type Learner struct {
	Dial func(ctx context.Context, at routing.Target, db int) (*resp.Client, error)

	current atomic.Pointer[learned]
	refresh sync.Mutex
}

type learned struct {
	catalog    *command.Catalog
	modules    resp.List
	servers    map[string]version // by address
	generation uint64
	at         time.Time
}

// version changes when a server's commands may have changed.
type version struct {
	runID    string
	commands int64
	modules  int
	// assumed means that COMMAND was skipped, because another server has as many commands and modules.
	assumed bool
}

// Catalog returns the current catalog without refreshing it.
func (l *Learner) Catalog() *command.Catalog { return l.load().catalog }

// Modules returns the reply to MODULE LIST: the names and versions of the masters' modules.
func (l *Learner) Modules() resp.List { return l.load().modules }

func (l *Learner) load() learned {
	if now := l.current.Load(); now != nil {
		return *now
	}
	return learned{}
}

// Fresh reports whether the table's masters were queried within maxAge.
func (l *Learner) Fresh(t *routing.Table) bool {
	now := l.load()
	return now.generation >= t.Generation && time.Since(now.at) < maxAge
}

// Refresh queries the masters unless the catalog is fresh. A master that does not reply is retried on the next refresh.
func (l *Learner) Refresh(ctx context.Context, t *routing.Table) *command.Catalog {
	l.refresh.Lock()
	defer l.refresh.Unlock()
	if !l.Fresh(t) {
		l.learn(ctx, t, learned{generation: t.Generation})
	}
	return l.Catalog()
}

// LearnNew queries only the master processes that the catalog does not know yet. Every node calls it after a failover, so its cost
// must not grow with the number of groups. It does not make the catalog fresh.
func (l *Learner) LearnNew(ctx context.Context, t *routing.Table) {
	l.refresh.Lock()
	defer l.refresh.Unlock()
	was := l.load()
	l.learn(ctx, t, learned{modules: slices.Clip(was.modules), servers: was.servers})
}

// learn queries the masters that kept does not list with their current run ID, and publishes the result.
func (l *Learner) learn(ctx context.Context, t *routing.Table, kept learned) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	was, next, listed := l.load(), kept, map[string]bool{}
	next.catalog, next.servers = was.catalog, map[string]version{}
	for _, m := range kept.modules {
		listed[m.(resp.Map)[1].(string)] = true
	}
	isKnown := func(addr string, v version) bool {
		for _, other := range kept.servers {
			if other.commands == v.commands && other.modules == v.modules {
				return true
			}
		}
		return v == was.servers[addr]
	}
	var mu sync.Mutex
	var masters sync.WaitGroup
	for _, i := range t.Masters {
		addr := t.Targets[i].Addr
		if v, ok := kept.servers[addr]; ok && v.runID == t.RunIDs[i] {
			mu.Lock()
			next.servers[addr] = v
			mu.Unlock()
			continue
		}
		masters.Go(func() {
			a, err := l.query(ctx, t.Targets[i], t.RunIDs[i], isKnown)
			if err != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			a.version.assumed = a.commands.Array == nil && a.version != was.servers[addr]
			if next.servers[addr] = a.version; a.commands.Array != nil {
				next.catalog = next.catalog.Learn(a.commands)
			}
			for _, m := range a.modules.Array { // omit paths and arguments, which may be secret
				if len(m.Array) >= 4 && !listed[m.Array[1].Text()] {
					listed[m.Array[1].Text()] = true
					next.modules = append(next.modules, resp.Map{"name", m.Array[1].Text(), "ver", m.Array[3].Int})
				}
			}
		})
	}
	masters.Wait()
	next.at = time.Now()
	l.current.Store(&next)
}

type serverCommands struct {
	version           version
	modules, commands resp.Reply
}

func (l *Learner) query(ctx context.Context, at routing.Target, runID string, isKnown func(addr string, v version) bool) (serverCommands, error) {
	c, err := l.Dial(ctx, at, 0)
	if err != nil {
		return serverCommands{}, err
	}
	defer c.Close()
	replies, err := c.Pipeline(ctx, []string{"COMMAND", "COUNT"}, []string{"MODULE", "LIST"})
	if err != nil {
		return serverCommands{}, err
	}
	a := serverCommands{version: version{runID: runID, commands: replies[0].Int, modules: len(replies[1].Array)}, modules: replies[1]}
	if !isKnown(at.Addr, a.version) {
		a.commands, err = c.Do(ctx, "COMMAND")
	}
	return a, err
}
