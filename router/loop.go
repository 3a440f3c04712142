package router

import (
	"hash/maphash"
	"log/slog"
	"maps"
	"sync"
	"time"

	"codis/raftstore/topology"
	"codis/router/internal/buffer"
	"codis/router/internal/hotkeys"
	"codis/router/internal/routing"
	"codis/router/internal/stats"
	"codis/router/internal/users"
	"codis/router/poll"
	"codis/router/resp"
	"codis/router/secured"
)

// maxWarnings is the maximum number of client warnings that a loop logs per second.
const maxWarnings = 10

// loop is one event loop. It owns its sessions and its own connections to every server.
// Only its goroutine touches them, so there are no locks.
type loop struct {
	r     *Router
	index int
	log   *slog.Logger
	poll  *poll.Loop

	// now is Config.Clock at the start of the round, in nanoseconds.
	now   int64
	table *routing.Table
	// lease is the lease's expiry time, on the same clock as now.
	lease int64
	// servers is parallel to table.Targets. byTarget indexes the same servers by Target.Key, so that they can be reused for the next table.
	servers  []*server
	byTarget map[routing.Target]*server
	// serverStats holds the metrics by server address. They outlive the connections.
	serverStats map[string]*stats.Server
	// retired lists the servers that have left the table but still have pending requests.
	retired  []*server
	sessions map[int64]*session

	// hadLease is set when this process has had a lease.
	hadLease bool
	// strandedSince is when the node stopped serving for lack of a lease, or 0.
	strandedSince int64
	// lapses counts the rounds that began with an expired lease. An unchanged value means that the lease was held throughout.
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
	roundBegan   time.Time // zero unless the round is being measured
	stats        stats.Loop
	// warnedAt is the start of the second in which warnings were counted.
	warnedAt int64
	warnings int

	// spareReads holds unused *replicaReads, and keySeed is the seed of their hashes.
	spareReads sync.Pool
	keySeed    maphash.Seed

	// clients counts the use by user and client. reportedTraffic is the loop's traffic in bytes when all sessions last reported to it.
	clients         stats.Clients
	reportedTraffic uint64
	// throttled holds, for each user, the sessions that wait because of user-max-requests. The key nil holds all sessions that wait because of
	// user-max-connections. The map is non-nil only while a call of serveQuotas is scheduled.
	throttled map[*users.Quota][]*session
	// sampler collects hot keys for Usage.
	sampler hotkeys.Sampler
	tracer  tracer
	// slowerThan is the slow log threshold in nanoseconds.
	slowerThan int64

	// Per-feature state. Features use sessions and backends only through operations.go.
	locator   locator
	colocator colocator
	blocker   blocker
	pubsub    pubsub
	tracker   tracker
	splitter  splitter
	scripts   scriptLoader
	hot       *hotCache
	writes    *hotkeys.WriteCounts

	scriptGuard scriptGuard
	keySampler  keySampler
	watchGate   watchGate

	// Scratch space, valid during one dispatch. current is the request being dispatched.
	current, frame []byte
	keys           []int
	// inputOwner is the session whose input buffer holds nothing but the current request, see backend.writeWhole.
	inputOwner *session
	// timed is the session whose dispatchTimed is running, or nil. timing is that call's measurement, or nil until it has queued a TIME.
	timed  *session
	timing *timing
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
	l.pauses.l, l.closer.l, l.memory.l, l.locator.l, l.colocator.l = l, l, l, l, l
	l.tracker.broadcast.l = l
	l.scriptGuard.l, l.keySampler.l, l.watchGate.l = l, l, l
	l.splitter.picked = make(map[int]picked)
	l.keySeed = maphash.MakeSeed()
}

// post runs f on the loop after the current round's events. It is safe for concurrent use. A stopped loop does not run f.
func (l *loop) post(f func()) {
	l.poll.Post(f)
}

// BeginRound implements poll.Rounds.
func (l *loop) BeginRound() {
	l.now = l.r.cfg.Clock()
	if l.rounds++; l.rounds%measuredRounds == 0 {
		l.roundBegan = time.Now()
	}
	had := l.now < l.lease // check the previous round's lease, even if it has been renewed since
	if !had {
		l.lapses++
		l.invalidateGroup(0)
	}
	if l.lease = l.r.cfg.LeaseUntil(); !had && l.leased() {
		l.recheckRecords()
		l.doubtWrites(allGroups) // masters may have changed meanwhile
		if l.index == 0 {
			l.r.leaseAcquired()
		}
	}
	if !l.hadLease && l.leased() {
		l.hadLease = true
		l.r.hadLease.Store(true)
		l.pauses.resumeAll()
	}
}

// Free implements poll.Rounds.
func (l *loop) Free(b []byte) { l.pool.Put(b) }

// EndRound implements poll.Rounds.
func (l *loop) EndRound() {
	l.memory.check()
	l.flush()
	l.watchGate.check()
	l.pool.DropRetired()
	l.current = nil // do not keep a huge buffer alive
	if cap(l.frame) > buffer.MaxPooled {
		l.frame = nil
	}
	if len(l.tracer.done) > 0 {
		l.tracer.deliver(l.r)
	}
	if l.pauses.drained < l.table.Epoch {
		l.pauses.checkDrained()
	}
	if !l.roundBegan.IsZero() {
		l.stats.Rounds.Observe(int64(time.Since(l.roundBegan)))
		l.roundBegan = time.Time{}
	}
}

// flush ends a round with one write per connection. It resumes sessions, sends requests, and only then sends replies, so that
// servers start early. Connections that become dirty meanwhile are flushed too.
func (l *loop) flush() {
	for len(l.resumable)+len(l.dirtyBackends)+len(l.dirtySessions) > 0 || l.pubsub.batch.isDue() {
		for i := 0; i < len(l.resumable); i++ {
			l.memory.check()
			if s := l.resumable[i]; s.pause == 0 && s.inPos < len(s.in) {
				s.resume()
			}
		}
		clear(l.resumable)
		l.resumable = l.resumable[:0]
		if l.pubsub.batch.isDue() {
			l.pubsub.sendBatch()
		}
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

// adopt switches to a new table, keeping the connections to the servers that remain.
func (l *loop) adopt(t *routing.Table) {
	if t == l.table {
		return
	}
	if t.Generation == l.table.Generation && t.Generation > 0 {
		l.table = t
		return
	}
	l.blocker.attemptAll() // before their slots can be paused
	l.tracker.adopt(t)
	first := l.table.Epoch == 0 && t.Epoch > 0
	relocated := l.table.Layout != t.Layout
	renewed := l.table.Users != t.Users && l.table.Users != nil
	previous := l.table
	l.table = t
	known := l.byTarget
	counted := l.serverStats
	l.serverStats = make(map[string]*stats.Server, len(t.Targets))
	l.byTarget = make(map[routing.Target]*server, len(t.Targets))
	l.servers = make([]*server, len(t.Targets))
	for i, at := range t.Targets {
		s := known[at.Key()]
		if s == nil {
			s = &server{l: l, Target: at, stats: counted[at.Addr]}
		} else if previous.Password(at) != at.Password {
			s.dialDelay, s.lastErr = 0, nil // the old password may have caused the back-off
		}
		if s.stats == nil {
			s.stats = &stats.Server{Writes: l.r.writes.Counter(at.Addr, l.index)}
		}
		l.serverStats[at.Addr] = s.stats
		delete(known, at.Key())
		l.servers[i], l.byTarget[at.Key()] = s, s
	}
	l.pauses.adoptHolds(t)
	if relocated { // before any blocked client is served
		l.blocker.relocate()
	}
	l.pauses.adoptPromotions(t)
	l.adoptRoles(t)
	l.adoptRecords(t)
	if renewed { // after the servers, because closing a blocked client serves the next one
		l.adoptUsers(previous.Users)
	}
	if !maps.Equal(previous.Limits.UserRequests, t.Limits.UserRequests) {
		for _, s := range l.sessions {
			s.updateQuota()
		}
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
	l.poll.SetLowLatency(len(t.Mixed) > 0) // during a migration, busy goroutines could delay the loop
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
		s.probe()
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
	l.closeStranded()
	l.closer.tick()
	l.blocker.tick()
	l.pingTracked()
	if l.hot != nil {
		l.hot.Tick(l.now)
	}
	l.pubsub.checkListeners()
	l.tracker.broadcast.check()
	if l.ticks%rateTicks == 0 {
		l.r.served[l.index].Store(l.stats.Totals(l.serverStats, l.hot.len()))
		l.reportSessions()
		l.clients.NextSecond(l.now)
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

// open reports whether the server has any connections.
func (s *server) open() bool { return len(s.allConns()) > 0 }

func (l *loop) closeIdleClients() {
	limit := int64(l.table.Limits.IdleTimeout)
	for _, s := range l.sessions {
		idle := l.now - s.active
		switch {
		case s.head != nil || s.subs.active() || s.monitor != nil:
		case limit > 0 && idle > limit, s.reserved && idle > int64(reservedIdle) && !s.leaveReserve():
			s.close()
		case !s.quota.seated && s.pause == 0 && idle > int64(seatWait):
			s.awaitSeat()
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

// share returns this loop's part of a node-wide limit.
func (l *loop) share(limit int) int { return max(limit/max(len(l.r.loops), 1), 1) }

// warn logs a warning about a client. Clients can trigger these at will, so the rate is limited to maxWarnings per second.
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

// scanLimits returns the request size limits, which are lower before authentication.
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

// measuredRounds is the sampling interval for round durations. It is prime, to avoid aliasing with periodic patterns of rounds.
const measuredRounds = 7
