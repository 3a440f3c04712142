package probe

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"codis/migrate/fence"
	"codis/migrate/position"
	"codis/migrate/redis"
	"codis/raftstore/period"
	"codis/router/resp"
	"codis/router/secure"
)

// watch probes one server. The Prober's mutex guards health, track and frequent; only run uses the other mutable fields.
type watch struct {
	prober *Prober
	target redis.Target
	cancel context.CancelFunc
	// phase is the offset of the regular probes within the interval; see batchSize.
	phase    time.Duration
	wake     chan struct{} // requests an immediate probe
	health   Health
	track    track
	frequent bool // see SetPace
	// reconfigured requests the capabilities with the next probe.
	reconfigured atomic.Bool

	conn  *resp.Client
	fresh bool // the run ID has not been read on conn yet
	// capable reports whether the capabilities have been read on conn.
	capable bool
	probes  int // number of probes sent on conn
	// uncounted reports that the key count has not been read on conn yet.
	uncounted bool
	// master reports whether the last probe found a master, and unlinked whether it found a replica without a link.
	master, unlinked bool
	// dialed is when conn was opened, and runID is that of the last process that replied.
	dialed time.Time
	runID  string
	// steady reports whether the last probe found the server up.
	steady  bool
	backoff time.Duration
	// delayedAt is when a reply last came late, and clock the server's minus this node's.
	delayedAt time.Time
	clock     time.Duration
	// overdue is a probe that has timed out but is still awaited, or nil.
	overdue *request
	// unread has the queries that followed an overdue probe on conn, if their replies have not arrived with the probe's.
	unread []query
	// stuck is when the server became hung or busy. It is zero while the server responds normally.
	stuck time.Time
}

// run probes the server until ctx is done.
func (w *watch) run(ctx context.Context) {
	defer w.disconnect()
	defer w.dropOverdue()
	interval, _ := w.prober.pace()
	timer := time.NewTimer(w.untilSlot(interval))
	defer timer.Stop()
	state := StateUnknown
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.wake:
		case <-timer.C:
		}
		start := time.Now()
		o := w.probe(ctx)
		if ctx.Err() != nil {
			return
		}
		h := w.prober.report(w, o)
		w.clock = h.clock
		w.steady, w.master, w.unlinked = h.State == StateUp, h.Role == redis.RoleMaster, h.Role == redis.RoleReplica && !h.LinkUp
		if h.State != state {
			w.log(ctx, h, state)
			state = h.State
		}
		timer.Reset(w.pause(h.State, time.Since(start)))
	}
}

// log logs a state change. Only states that may need an operator are warnings, and recovery from them is logged as info. Other
// transitions can repeat indefinitely, for example for a slow server or a rejected replica.
func (w *watch) log(ctx context.Context, h Health, was State) {
	bad := func(s State) bool { return s == StateDown || s == StateDenied }
	level := slog.LevelDebug
	switch {
	case bad(h.State):
		level = slog.LevelWarn
	case bad(was):
		level = slog.LevelInfo
	}
	args := []any{"addr", h.Addr, "state", h.State.String(), "was", was.String(), "role", h.Role.String()}
	if h.Err != nil {
		args = append(args, "error", h.Err)
	}
	w.prober.log.Log(ctx, level, "server state changed", args...)
}

// pause returns the delay until the next probe: the rest of the interval, or a backoff if the server is down or denies access.
func (w *watch) pause(s State, spent time.Duration) time.Duration {
	interval, _ := w.prober.pace()
	if s != StateDown && s != StateHung && s != StateDenied || w.overdue != nil {
		w.backoff = interval
		interval = w.prober.intervalOf(w)
		if s == StateUp {
			return w.untilSlot(interval)
		}
		return max(interval-spent, interval/10)
	}
	// Jitter keeps many nodes from dialing a returning server simultaneously.
	d := w.backoff - rand.N(w.backoff/10+1)
	w.backoff = period.Backoff{Max: w.prober.cfg.MaxBackoff}.After(w.backoff)
	return d
}

// untilSlot returns the delay until this server's next regular probe.
func (w *watch) untilSlot(interval time.Duration) time.Duration {
	return interval - (time.Since(w.prober.origin)+w.phase)%interval
}

// probe probes the server once. If a failed attempt overran its timeout, this node was suspended, perhaps together with the server
// on an overloaded host. The result is then meaningless, so the attempt is repeated.
func (w *watch) probe(ctx context.Context) observation {
	interval, timeout := w.prober.pace()
	begin := time.Now()
	o := w.attempt(ctx, timeout)
	if took := time.Since(begin); o.state == StateUnknown && took > timeout+timeout/4 && ctx.Err() == nil {
		o = w.attempt(ctx, timeout)
		o.suspended = took
	}
	o = w.collectOverdue(ctx, o)
	o.coveredFrom = begin.Add(-interval)
	return o
}

// attempt performs one round trip, dialing first if necessary.
func (w *watch) attempt(ctx context.Context, timeout time.Duration) observation {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	kept := w.conn != nil
	o := w.try(ctx)
	if kept && w.conn == nil && ctx.Err() == nil && !timedOut(o.err) {
		// The connection may have been closed between probes by an idle timeout, CLIENT KILL or a quick restart, so try a new one.
		o = w.try(ctx)
	}
	return o
}

// resolveEvery is how often a connection to a host name is replaced. After a change of DNS, it would lead to another server than
// new connections do.
const resolveEvery = 5 * time.Second

func isName(addr string) bool {
	host, _, _ := net.SplitHostPort(addr)
	return net.ParseIP(host) == nil
}

func timedOut(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded)
}

func (w *watch) try(ctx context.Context) observation {
	resolving := w.conn != nil && time.Since(w.dialed) >= resolveEvery && isName(w.target.Addr)
	if resolving {
		w.disconnect()
	}
	if w.conn == nil {
		if o, ok := w.dial(ctx); !ok {
			return o
		}
		w.fresh, w.uncounted, w.dialed = true, true, time.Now()
		if !resolving {
			w.capable, w.probes = false, 0
		}
	}
	p := &request{conn: w.conn}
	if w.unread != nil {
		p.pending, w.unread = [][]query{w.unread}, nil
	}
	if count := w.prober.cfg.Acknowledged; count != nil {
		p.acknowledged = count(w.target.Addr) // before the probe is sent; see Mark
	}
	p.sent = time.Now()
	if err := p.send(ctx, w.queries()...); err != nil {
		return w.read(ctx, p, err)
	}
	deadline, _ := ctx.Deadline()
	err := p.collect(ctx, time.Until(deadline), 0)
	if err == os.ErrDeadlineExceeded && w.master && w.overdue == nil && // unwrapped, so the connection is usable
		p.send(context.WithoutCancel(ctx), latency, slowLog(cmp.Or(w.stuck, p.sent))) == nil {
		w.overdue, w.conn, p.late = p, nil, true
	}
	return w.read(ctx, p, err)
}

var latency = query{[]string{"LATENCY", "LATEST"}, (*observation).readLatency}

// request is a probe that has been sent.
type request struct {
	conn         *resp.Client
	sent         time.Time
	acknowledged uint64
	// pending has the batches without replies. The server may stall between two of them.
	pending [][]query
	queries []query
	replies []resp.Reply
	// late reports that the probe has timed out, and that a last batch asks for the cause.
	late bool
}

func (p *request) send(ctx context.Context, batch ...query) error {
	cmds := make([][]string, len(batch))
	for i, q := range batch {
		cmds[i] = q.args
	}
	p.pending = append(p.pending, batch)
	return p.conn.Send(ctx, cmds...)
}

// collect reads replies until only keep batches are pending. It may be called again after os.ErrDeadlineExceeded.
func (p *request) collect(ctx context.Context, wait time.Duration, keep int) error {
	for end := time.Now().Add(wait); len(p.pending) > keep; p.pending = p.pending[1:] {
		replies, err := p.conn.Collect(ctx, len(p.pending[0]), max(time.Until(end), time.Millisecond))
		if err != nil {
			return err
		}
		p.queries, p.replies = append(p.queries, p.pending[0]...), append(p.replies, replies...)
	}
	return nil
}

// collectOverdue replaces the outcome of a failed probe with that of an overdue one, if its replies have arrived by now. A
// master that waits for its disk in each iteration of its event loop needs several of them to serve a new connection.
func (w *watch) collectOverdue(ctx context.Context, failed observation) observation {
	p := w.overdue
	if p == nil || failed.state != StateUnknown || failed.contact != ContactAccepted {
		w.dropOverdue()
		return failed
	}
	err := p.collect(ctx, 0, 1)
	if err == os.ErrDeadlineExceeded {
		return failed
	}
	if w.overdue, w.conn = nil, p.conn; err == nil {
		if err = p.collect(ctx, 0, 0); err == os.ErrDeadlineExceeded {
			w.unread, err = p.pending[0], nil
		}
	}
	return w.read(ctx, p, err)
}

func (w *watch) dropOverdue() {
	if w.overdue != nil {
		w.overdue.conn.Close()
		w.overdue = nil
	}
}

// read turns the outcome of a request into an observation.
func (w *watch) read(ctx context.Context, p *request, err error) observation {
	q, replies, sent := p.queries, p.replies, p.sent
	o := observation{at: time.Now(), acknowledged: p.acknowledged, ip: p.conn.IP(), certificateExpiry: p.conn.CertificateExpiry()}
	o.rtt = o.at.Sub(sent)
	if err != nil || len(replies) != len(q) {
		// After a timeout, the late reply would be mistaken for that of the next request, so the connection cannot be reused.
		w.disconnect()
		o.contact, o.err = contactOf(err), redis.Explain(w.target.Addr, err)
		if o.contact == ContactAccepted {
			w.markStuck(sent)
		}
		return o
	}
	for i, r := range replies {
		q[i].read(&o, w.target.Addr, r)
	}
	if o.load != nil {
		o.load.Told = sent
	}
	if o.runID != "" && o.runID != w.runID {
		w.capable, w.runID = false, o.runID
	}
	if o.rtt >= slowProbe || !w.stuck.IsZero() {
		w.delayedAt = o.at
	}
	if w.probes++; w.unread != nil || o.state == StateUp && w.capable && (p.late || o.rtt >= slowProbe && o.diskWait.After(sent.Add(w.clock-time.Second))) {
		w.stuck = time.Time{}
		return o // another query may time out, which would cost the connection
	}
	if o.state == StateUp && (w.reconfigured.Swap(false) || !w.capable || w.probes%capabilitiesEvery == 1) {
		caps, err := redis.AskCapabilities(ctx, w.conn)
		if err != nil {
			w.disconnect()
			return o // the probe itself succeeded, so the server is still up
		}
		o.capabilities, w.capable = &caps, true
	}
	switch {
	case o.state == StateBusy:
		w.markStuck(sent)
		o.blocked = w.queryRunningFunction(ctx)
	case o.state == StateUp && !w.stuck.IsZero():
		q := slowLog(w.stuck)
		if r, err := w.conn.Do(ctx, q.args...); err == nil {
			q.read(&o, w.target.Addr, r)
		}
		w.stuck = time.Time{}
	}
	w.fresh, w.uncounted = w.fresh && o.runID == "", w.uncounted && !o.counted()
	// Only a new handshake shows a renewed or expired certificate.
	if o.state == StateDenied || w.conn.Secured() && w.probes%capabilitiesEvery == 0 {
		w.disconnect()
	}
	return o
}

// dial connects and authenticates. On failure, it returns the outcome of the probe.
func (w *watch) dial(ctx context.Context) (observation, bool) {
	cfg := w.prober.cfg
	_, timeout := w.prober.pace()
	c, err := redis.Connect(ctx, resp.ClientOptions{
		Addr: w.target.Addr, User: w.target.Auth.User, Password: w.target.Auth.Password, Name: cfg.Name, TLS: w.target.TLS,
		DialTimeout: timeout, Timeout: timeout,
	})
	if err != nil {
		o := observation{at: time.Now(), contact: contactOf(err)}
		o.state, o.err = stateOf(w.target.Addr, err)
		return o, false
	}
	w.conn = c
	return observation{}, true
}

func (w *watch) markStuck(at time.Time) {
	if w.stuck.IsZero() {
		w.stuck = at
	}
}

func (w *watch) disconnect() {
	if w.conn != nil {
		w.conn.Close()
		w.conn, w.unread = nil, nil
	}
}

// contactOf classifies the error of a failed probe. An established connection counts as accepted; if the host is down, the next
// dial shows that.
func contactOf(err error) Contact {
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return ContactRefused
	case errors.As(err, new(*resp.DialError)):
		return ContactNone
	}
	return ContactAccepted
}

// stateOf returns the state that an error implies, and a user-facing error. The state is StateUnknown if the server did not reply.
func stateOf(addr string, err error) (State, error) {
	reason := redis.Explain(addr, err)
	if errors.Is(err, secure.ErrCertificate) || errors.Is(err, secure.ErrPlain) || secure.Refused(err) {
		return StateDenied, reason // a TLS misconfiguration, which a failover would not fix
	}
	if se := (*resp.ServerError)(nil); !errors.As(err, &se) {
		return StateUnknown, reason
	}
	switch {
	case errors.Is(reason, redis.ErrLoading):
		return StateLoading, reason
	case errors.Is(reason, redis.ErrBusy):
		return StateBusy, reason
	default:
		return StateDenied, reason
	}
}

// fullProbeEvery is the interval, counted in probes, at which a probe also reads the server's load and sends PING.
const fullProbeEvery = 5

// capabilitiesEvery is the number of probes after which the capabilities are read again, because the configuration may have
// changed.
const capabilitiesEvery = 300

// query is one command of a probe and the function that reads its reply.
type query struct {
	args []string
	read func(o *observation, addr string, r resp.Reply)
}

// queries returns the commands of the next probe. PING is read after INFO, because its error is more specific about why the server
// cannot serve commands.
func (w *watch) queries() []query {
	interval, _ := w.prober.pace()
	full := w.fresh || w.uncounted || w.probes%fullProbeEvery == 0 || w.prober.intervalOf(w) > interval
	q := []query{{[]string{"INFO", "replication"}, (*observation).readReplication}}
	if full {
		q = []query{{[]string{"INFO"}, (*observation).readAll}, {fence.CountPermanent(), (*observation).readReserved}}
	} else if !w.master {
		q[0].args = []string{"INFO"} // Replication.Rejected needs the full INFO output
	}
	if time.Since(w.delayedAt) < lingers || !w.stuck.IsZero() {
		q = append(q, latency)
	}
	if !w.steady || w.probes%fullProbeEvery == 0 {
		q = append(q, query{[]string{"PING"}, (*observation).readPing})
	}
	// A replica may have restarted as a master. The heartbeat is read after PING, so that the probe that finds the data loaded has it.
	sites := w.prober.heartbeats.Load()
	if w.fresh || !w.steady || w.unlinked || sites && !w.master {
		q = append(q, query{[]string{"GET", fence.HeartbeatKey}, (*observation).readHeartbeat})
	}
	if sites { // also for a replica, since it may have been promoted
		q = append(q, query{[]string{"MGET", fence.GroupKey, fence.HeartbeatKey}, (*observation).readPromotion})
	}
	if w.probes%fullProbeEvery == 0 {
		q = append(q, query{redis.AskSentinels, (*observation).readSentinels})
	}
	return q
}

func (o *observation) readReplication(addr string, r resp.Reply) { o.readInfo(addr, r) }

// readInfo reads the replication fields, which both forms of INFO include, and returns all fields.
func (o *observation) readInfo(addr string, r resp.Reply) resp.Info {
	if err := r.Err(); err != nil {
		// INFO works while a server is loading or has lost its master, so an error means that access is denied or a script is
		// blocking it.
		o.state, o.err = stateOf(addr, err)
		return nil
	}
	info := resp.ParseInfo(r.Text())
	found := redis.ParseReplication(info)
	o.replication, o.followers, o.backlog = &found, redis.Followers(info), info.Int("repl_backlog_size")
	o.state = StateUp
	return info
}

func (o *observation) readAll(addr string, r resp.Reply) {
	info := o.readInfo(addr, r)
	if info == nil {
		return
	}
	o.runID = info["run_id"]
	load := Load{
		Memory: info.Int("used_memory"), Counted: info.Int("used_memory") - info.Int("mem_not_counted_for_evict"), Evicted: info.Int("evicted_keys"),
		OpsPerSecond: info.Int("instantaneous_ops_per_sec"), Clients: info.Int("connected_clients"),
		Hits: info.Int("keyspace_hits"), Misses: info.Int("keyspace_misses"), CPU: seconds(info["used_cpu_sys"]) + seconds(info["used_cpu_user"]),
		FullSyncs: info.Int("sync_full"), Resident: info.Int("used_memory_rss"), Dataset: info.Int("used_memory_dataset"),
		ClientBuffers: info.Int("mem_clients_normal"), Scripts: info.Int("used_memory_scripts"), BacklogMemory: info.Int("mem_replication_backlog"),
		VolatileKeys: redis.VolatileKeys(info),
	}
	for _, keys := range redis.ParseKeyspace(info) {
		load.Keys += keys
	}
	o.load, o.vitals, o.maxMemory, o.policy = &load, readVitals(info, o.sent(), o.rtt), info.Int("maxmemory"), info["maxmemory_policy"]
}

// seconds parses a fractional number of seconds. It returns 0 for invalid input.
func seconds(text string) time.Duration {
	n, err := strconv.ParseFloat(text, 64)
	if err != nil {
		return 0
	}
	return time.Duration(n * float64(time.Second))
}

func (o *observation) readPing(addr string, r resp.Reply) {
	se := (*resp.ServerError)(nil)
	o.cannotPersist = new(errors.As(r.Err(), &se) && se.Code == "MISCONF")
	if err := r.Err(); err != nil && o.replication != nil {
		// Only errors that affect other commands count. LinkUp covers -MASTERDOWN, and a forbidden or renamed PING is irrelevant.
		if state, reason := stateOf(addr, err); state == StateLoading || state == StateBusy {
			o.state, o.err = state, reason
		}
	}
}

// readHeartbeat keeps the previous value if the server hides its data while its master is down.
func (o *observation) readHeartbeat(_ string, r resp.Reply) {
	if se := (*resp.ServerError)(nil); errors.As(r.Err(), &se) && se.Code != "LOADING" {
		return
	}
	origin, _ := position.ParseLabel(r.Text())
	o.heartbeat = &Heartbeat{Origin: origin}
	if h := position.ParseHeartbeat(r.Text()); h != nil && h.At != 0 {
		o.heartbeat = &Heartbeat{h.Origin, h.Epoch, time.UnixMilli(h.At), h.Offset}
	}
}

func (o *observation) readPromotion(_ string, r resp.Reply) {
	if len(r.Array) == 2 {
		o.promotion.Epoch, _ = redis.ReadEpoch(r.Array[0])
		o.promotion.Label, _ = position.ParseLabel(r.Array[1].Text())
		if h := position.ParseHeartbeat(r.Array[1].Text()); h != nil {
			o.promotion.Epoch = max(o.promotion.Epoch, h.Epoch)
		}
	}
}

func (o *observation) readSentinels(_ string, r resp.Reply) {
	n := redis.ReadSentinels(r)
	o.sentinels = &n
}

// readReserved subtracts the cluster's own keys from the key count.
func (o *observation) readReserved(_ string, r resp.Reply) {
	if o.load != nil {
		o.load.Keys = max(0, o.load.Keys-r.Int)
	}
}
