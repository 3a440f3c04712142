package router

import (
	"log/slog"
	"time"

	"codis/raftstore/topology"
	"codis/router/internal/buffer"
	"codis/router/internal/hotkeys"
	"codis/router/internal/routing"
	"codis/router/internal/stats"
	"codis/router/poll"
	"codis/router/resp"
	"codis/router/secured"
)

// maxWarnings is how many lines about clients one loop logs in a second.
const maxWarnings = 10

// loop is one event loop. It owns its sessions and its own connections to every server.
// Only its goroutine touches them, so there are no locks.
type loop struct {
	r     *Router
	index int
	log   *slog.Logger
	poll  *poll.Loop

	// now is the loop's time in nanoseconds, by Config.Clock. It is read once a round.
	now   int64
	table *routing.Table
	// lease is until when the node may serve, by the same clock.
	lease int64
	// servers is parallel to table.targets. byTarget finds a server again in the next
	// table.
	servers  []*server
	byTarget map[routing.Target]*server
	// Server are the metrics of each server, by address; they outlive a server's
	// connections.
	serverStats map[string]*stats.Server
	// retired are servers that left the table and still owe replies.
	retired  []*server
	sessions map[int64]*session

	// hadLease is set when this process has had a lease.
	hadLease bool
	// lapses counts the rounds that began after the previous lease had expired. When it
	// has not changed, the lease has held all the time.
	lapses uint64
	// inflight counts the requests in flight, by slot.
	inflight [topology.SlotCount + 1]int32 // see everySlot
	pauses   pauses
	closer   closer

	// Flushed at the end of the round.
	dirtyBackends []*backend
	dirtySessions []*session
	resumable     []*session

	pool         buffer.Pool
	secured      secured.Buffers
	freeRequests *request
	numFree      int // the length of freeRequests
	scan         *resp.Scanner
	scanners     []*resp.Scanner
	memory       account
	nextReplica  uint64
	ticks        uint64
	rounds       uint64
	roundBegan   time.Time // of a round that is measured, else zero
	stats        stats.Loop
	// warnedAt is when the second began for which complaints counts the logged lines.
	warnedAt int64
	warnings int

	// sampler is for Usage, tracer for Config.Trace.
	sampler hotkeys.Sampler
	tracer  tracer
	// SlowerThan is the duration from which a request is slow, in nanoseconds.
	slowerThan int64

	// Each feature owns its state, and uses the core through operations.go.
	locator  locator
	blocker  blocker
	pubsub   pubsub
	tracker  tracker
	splitter splitter
	scripts  scriptLoader
	hot      *hotCache
	writes   *hotkeys.WriteCounts

	scriptGuard   scriptGuard
	scriptSampler scriptSampler
	watchGate     watchGate

	// Scratch space, valid during one dispatch. current is the request being dispatched.
	current, frame []byte
	keys           []int
	// inputOwner is the session whose input buffer holds only that request, see backend.writeWhole.
	inputOwner *session
}

func newLoop(r *Router, index int) (*loop, error) {
	l := &loop{
		r: r, index: index, log: r.log, table: r.table.Load(),
		byTarget: make(map[routing.Target]*server),
		sessions: make(map[int64]*session),
		scan:     new(resp.Scanner),
		writes:   new(hotkeys.WriteCounts),
		tracer:   tracer{every: r.cfg.TraceSample},
	}
	l.initFeatures()
	var err error
	l.poll, err = poll.New(l)
	return l, err
}

func (l *loop) initFeatures() {
	l.blocker.l, l.pubsub.l, l.tracker.l, l.splitter.l, l.scripts.l = l, l, l, l, l
	l.pauses.l, l.closer.l, l.memory.l, l.locator.l = l, l, l, l
	l.tracker.broadcast.l = l
	l.scriptGuard.l, l.scriptSampler.l, l.watchGate.l = l, l, l
	l.splitter.picked = make(map[int]picked)
}

// post runs f in the loop after the events of the current round. It may be called from
// any goroutine. A loop that has ended does not run f.
func (l *loop) post(f func()) {
	l.poll.Post(f)
}

// BeginRound is called by the poller before the events of a round.
func (l *loop) BeginRound() {
	l.now = l.r.cfg.Clock()
	if l.rounds++; l.rounds%measuredRounds == 0 {
		l.roundBegan = time.Now()
	}
	had := l.now < l.lease // the lease of the last round, even if a new one has come since
	if !had {
		l.lapses++
		l.invalidateGroup(0)
	}
	if l.lease = l.r.cfg.LeaseUntil(); !had && l.leased() {
		l.recheckRecords()
		l.doubtWrites(allGroups) // masters may have changed meanwhile
	}
	if !l.hadLease && l.leased() {
		l.hadLease = true
		l.r.hadLease.Store(true)
		l.pauses.resumeAll()
	}
}

// Free is called by the poller when a connection has sent a buffer that it was given.
func (l *loop) Free(b []byte) { l.pool.Put(b) }

// EndRound is called by the poller after the events of a round.
func (l *loop) EndRound() {
	l.memory.check()
	l.flush()
	l.watchGate.check()
	l.pool.DropRetired()
	l.current = nil // it would keep a huge buffer alive
	if cap(l.frame) > buffer.MaxPooled {
		l.frame = nil
	}
	if len(l.tracer.done) > 0 {
		l.tracer.hand(l.r)
	}
	if l.pauses.drained < l.table.Epoch {
		l.pauses.checkDrained()
	}
	if !l.roundBegan.IsZero() {
		l.stats.Rounds.Observe(int64(time.Since(l.roundBegan)))
		l.roundBegan = time.Time{}
	}
}

// flush ends a round with one write per connection. It resumes sessions, then sends requests, so that servers start
// early, then replies. The lists may grow meanwhile, and additions belong to this round.
func (l *loop) flush() {
	for len(l.resumable)+len(l.dirtyBackends)+len(l.dirtySessions) > 0 {
		for i := 0; i < len(l.resumable); i++ {
			l.memory.check()
			if s := l.resumable[i]; s.pause == 0 && s.inPos < len(s.in) {
				s.resume()
			}
		}
		clear(l.resumable)
		l.resumable = l.resumable[:0]
		for i := 0; i < len(l.dirtyBackends); i++ {
			l.dirtyBackends[i].flush()
		}
		clear(l.dirtyBackends)
		l.dirtyBackends = l.dirtyBackends[:0]
		for i := 0; i < len(l.dirtySessions); i++ {
			l.dirtySessions[i].flush()
		}
		clear(l.dirtySessions)
		l.dirtySessions = l.dirtySessions[:0]
	}
}

// adopt takes a new table: connections to servers that stay are kept.
func (l *loop) adopt(t *routing.Table) {
	if t == l.table {
		return
	}
	if t.Generation == l.table.Generation && t.Generation > 0 {
		l.table = t
		return
	}
	l.tracker.adopt(t)
	first := l.table.Epoch == 0 && t.Epoch > 0
	relocated := l.table.Layout != t.Layout
	renewed := l.table.Users != t.Users
	l.table = t
	known := l.byTarget
	counted := l.serverStats
	l.serverStats = make(map[string]*stats.Server, len(t.Targets))
	l.byTarget = make(map[routing.Target]*server, len(t.Targets))
	l.servers = make([]*server, len(t.Targets))
	for i, at := range t.Targets {
		s := known[at]
		if s == nil {
			s = &server{l: l, Target: at, stats: counted[at.Addr]}
		}
		if s.stats == nil {
			s.stats = &stats.Server{Writes: l.r.writes.Counter(at.Addr, l.index)}
		}
		l.serverStats[at.Addr] = s.stats
		delete(known, at)
		l.servers[i], l.byTarget[at] = s, s
	}
	l.pauses.adoptHolds(t)
	if relocated { // before anything lets a blocked client take
		l.blocker.relocate()
	}
	l.pauses.adoptPromotions(t)
	l.adoptRoles(t)
	l.adoptRecords(t)
	if renewed { // after the servers: closing a blocked client lets the next one take
		l.adoptUsers()
	}
	for _, gone := range known {
		gone.retired = true
		gone.handOver()
		l.retired = append(l.retired, gone)
		gone.closeIdle()
	}
	for _, s := range l.retired {
		if next := s.successor(); next != nil && next.role == routing.RoleAbandoned {
			s.abortAll()
		}
	}
	l.pool.LimitFree(t.Limits.NodeMemory / 8 / int64(max(len(l.r.loops), 1)))
	l.slowerThan = t.Limits.SlowerThan
	if first && l.index == 0 {
		l.unsettleFormer()
	}
	l.pauses.resumeAll()
	l.blocker.adopt()
	l.adoptHotKeys(relocated)
	l.pubsub.adopt(t)
	l.pubsub.checkListeners()
	l.tracker.broadcast.check()
}

// tick is called every tickInterval.
func (l *loop) tick(posted time.Time) {
	l.ticks++
	l.stats.Delays.Observe(int64(time.Since(posted)))
	timeout := l.table.Limits.BackendTimeout
	for _, s := range l.servers {
		s.check(timeout)
		s.probeLost()
	}
	kept := l.retired[:0]
	for _, s := range l.retired {
		s.check(timeout)
		if s.closeIdle(); s.open() {
			kept = append(kept, s)
		}
	}
	clear(l.retired[len(kept):])
	l.retired = kept
	l.pauses.tick()
	l.closer.tick()
	l.blocker.tick()
	l.pingTracked()
	if l.hot != nil {
		l.hot.Tick(l.now)
	}
	l.pubsub.checkListeners()
	l.tracker.broadcast.check()
	if l.ticks%figuresTicks == 0 {
		l.r.served[l.index].Store(l.stats.Totals(l.serverStats, l.hot.len()))
	}
	if l.ticks%trimTicks == 0 {
		l.pool.Trim()
		l.poll.Trim()
		l.trimScratch()
		l.closeIdleClients()
	}
	l.memory.tick()
}

func (s *server) check(timeout time.Duration) {
	for _, b := range s.allConns() {
		b.check(timeout)
	}
}

// open reports whether any connection is left.
func (s *server) open() bool { return len(s.allConns()) > 0 }

func (l *loop) closeIdleClients() {
	limit := int64(l.table.Limits.IdleTimeout)
	for _, s := range l.sessions {
		idle := l.now - s.active
		switch {
		case s.head != nil || s.subs.active() || s.monitor != nil:
		case limit > 0 && idle > limit, s.reserved && idle > int64(reservedIdle) && !s.leaveReserve():
			s.close()
		}
	}
}

// trimScratch frees scratch buffers that a huge command has made large.
func (l *loop) trimScratch() {
	const keep = 4096
	if cap(l.keys) > keep {
		l.keys = nil
	}
	l.splitter.trim()
	if cap(l.frame) > keep {
		l.frame = nil
	}
}

// share is this loop's part of a limit of the node.
func (l *loop) share(limit int) int { return max(limit/max(len(l.r.loops), 1), 1) }

// warn logs why a client is closed. Clients can cause this often, so only some lines
// a second are written; the last of them is set when more follow.
func (l *loop) warn(text string, args ...any) {
	if l.now-l.warnedAt > int64(time.Second) {
		l.warnedAt, l.warnings = l.now, 0
	}
	switch l.warnings++; {
	case l.warnings < maxWarnings:
		l.log.Warn(text, args...)
	case l.warnings == maxWarnings:
		l.log.Warn(text+" (further messages are suppressed for this second)", args...)
	}
}

// scanLimits are the limits of what a client may send. They are lower for clients that
// have not authenticated.
func (l *loop) scanLimits(authed bool) resp.Limits {
	if !authed {
		return resp.UnauthenticatedLimits()
	}
	limits := &l.table.Limits
	return resp.Limits{MaxBulk: limits.MaxBulk, MaxInline: limits.MaxInline, MaxArgs: limits.MaxArgs}
}

func (l *loop) lendScanner() *resp.Scanner {
	if n := len(l.scanners); n > 0 {
		s := l.scanners[n-1]
		l.scanners = l.scanners[:n-1]
		return s
	}
	return new(resp.Scanner)
}

func (l *loop) returnScanner(s *resp.Scanner) {
	if len(l.scanners) < 64 {
		s.Reset()
		l.scanners = append(l.scanners, s)
	}
}

// measuredRounds is the sampling interval for round durations. It is prime, so that alternating kinds are all sampled.
const measuredRounds = 7
