package probe

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"os"
	"strconv"
	"syscall"
	"time"

	"codis/migrate/fence"
	"codis/migrate/redis"
	"codis/router/resp"
	"codis/router/secure"
)

// watch is the Prober's view of one server. Only run uses conn and backoff. The
// Prober's mutex guards health, track and often.
type watch struct {
	prober *Prober
	target redis.Target
	cancel context.CancelFunc
	look   chan struct{} // one-slot: probe now
	health Health
	track  track
	often  bool // see SetPace

	conn  *resp.Client
	fresh bool // the run ID was not read on conn yet
	// capable says that the capabilities were read on conn.
	capable bool
	probes  int // on conn
	// uncounted says that the number of keys was not read on conn yet.
	uncounted bool
	// master says that the last probe found a master.
	master bool
	// steady says that the last probe found the server up.
	steady  bool
	backoff time.Duration
	// stuck is when the server began to give no answer, or to say that it is busy, though it has connections; zero while it
	// answers.
	stuck time.Time
}

// run probes until ctx ends. It begins at a random moment and then keeps its rhythm.
// That spreads the probes of many servers, and of many nodes at one server, over the
// interval.
func (w *watch) run(ctx context.Context) {
	defer w.hangUp()
	interval, _ := w.prober.pace()
	timer := time.NewTimer(rand.N(interval))
	defer timer.Stop()
	state := StateUnknown
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.look:
		case <-timer.C:
		}
		start := time.Now()
		o := w.probe(ctx)
		if ctx.Err() != nil {
			return
		}
		h := w.prober.report(w, o)
		w.steady, w.master = h.State == StateUp, h.Role == redis.RoleMaster
		if h.State != state {
			w.log(ctx, h, state)
			state = h.State
		}
		timer.Reset(w.pause(h.State, time.Since(start)))
	}
}

// log logs a change of state. Only what a person may have to act on is a warning,
// and its end is an Info line. Other changes can go on for ever: a replica that its
// master refuses goes from up to syncing and back, and a slow server becomes suspect
// again and again.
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

// pause is the time to the next probe: the rest of the interval, or the dial
// back-off for a server that is down or denies us.
func (w *watch) pause(s State, spent time.Duration) time.Duration {
	interval, _ := w.prober.pace()
	if s != StateDown && s != StateHung && s != StateDenied {
		w.backoff = interval
		interval = w.prober.intervalOf(w)
		return max(interval-spent, interval/10)
	}
	// Up to a tenth less, so that many nodes do not dial a returning server at once.
	d := w.backoff - rand.N(w.backoff/10+1)
	w.backoff = min(2*w.backoff, w.prober.cfg.MaxBackoff)
	return d
}

// probe asks the server how it is. A timer ends each attempt in time. If one without
// an answer has taken longer, it was this node that stood still, perhaps together with
// the server, as on one host that is busy. That says nothing of the server, so it is
// asked again.
func (w *watch) probe(ctx context.Context) observation {
	interval, timeout := w.prober.pace()
	begin := time.Now()
	o := w.attempt(ctx, timeout)
	if took := time.Since(begin); o.answer == StateUnknown && took > timeout+timeout/4 && ctx.Err() == nil {
		o = w.attempt(ctx, timeout)
		o.still = took
	}
	o.asked = begin.Add(-interval)
	return o
}

// attempt is one round trip. If there is no connection, it connects first.
func (w *watch) attempt(ctx context.Context, timeout time.Duration) observation {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	kept := w.conn != nil
	o := w.try(ctx)
	if kept && w.conn == nil && ctx.Err() == nil && !timedOut(o.err) {
		// A connection that was closed between probes (timeout setting, CLIENT KILL, a
		// quick restart) says little. A new one says more.
		o = w.try(ctx)
	}
	return o
}

func timedOut(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded)
}

func (w *watch) try(ctx context.Context) observation {
	if w.conn == nil {
		if o, ok := w.dial(ctx); !ok {
			return o
		}
	}
	q := w.questions()
	cmds := make([][]string, len(q))
	for i := range q {
		cmds[i] = q[i].args
	}
	acknowledged := uint64(0)
	if count := w.prober.cfg.Acknowledged; count != nil {
		acknowledged = count(w.target.Addr) // before the probe is sent, see Mark
	}
	sent := time.Now()
	replies, err := w.conn.Pipeline(ctx, cmds...)
	o := observation{at: time.Now(), acknowledged: acknowledged, ip: w.conn.IP()}
	o.rtt = o.at.Sub(sent)
	if err != nil || len(replies) != len(cmds) {
		// After a timeout the late reply would be taken for that of the next request. So
		// the connection can't be used again.
		w.hangUp()
		o.contact, o.err = contactOf(err), redis.Explain(w.target.Addr, err)
		if o.contact == ContactAccepted {
			w.gotStuck(sent)
		}
		return o
	}
	for i, r := range replies {
		q[i].read(&o, w.target.Addr, r)
	}
	if o.load != nil {
		o.load.Told = sent
	}
	if o.answer == StateUp && (!w.capable || w.probes%capabilitiesEvery == 0) {
		caps, err := redis.AskCapabilities(ctx, w.conn)
		if err != nil {
			w.hangUp()
			return o // the server is up, whatever this means
		}
		o.capabilities, w.capable = &caps, true
	}
	switch {
	case o.answer == StateBusy:
		w.gotStuck(sent)
		o.blocked = w.askRunning(ctx)
	case o.answer == StateUp && !w.stuck.IsZero():
		o.blocked, w.stuck = w.askBlocked(ctx, w.stuck), time.Time{}
	}
	w.probes++
	w.fresh, w.uncounted = w.fresh && o.runID == "", w.uncounted && !o.counted()
	if o.answer == StateDenied {
		w.hangUp()
	}
	return o
}

// dial connects and logs in. If that fails, the observation is the outcome of the
// probe.
func (w *watch) dial(ctx context.Context) (observation, bool) {
	cfg := w.prober.cfg
	_, timeout := w.prober.pace()
	c, err := redis.Connect(ctx, resp.ClientOptions{
		Addr: w.target.Addr, User: w.target.Auth.User, Password: w.target.Auth.Password, Name: cfg.Name, TLS: w.target.TLS,
		DialTimeout: timeout, Timeout: timeout,
	})
	if err != nil {
		o := observation{at: time.Now(), contact: contactOf(err)}
		o.answer, o.err = answerOf(w.target.Addr, err)
		return o, false
	}
	w.conn, w.fresh, w.capable, w.uncounted, w.probes = c, true, false, true, 0
	return observation{}, true
}

func (w *watch) gotStuck(at time.Time) {
	if w.stuck.IsZero() {
		w.stuck = at
	}
}

func (w *watch) hangUp() {
	if w.conn != nil {
		w.conn.Close()
		w.conn = nil
	}
}

// contactOf returns how far a probe has come that ended with an error. As long as nobody has reset a connection, a process
// has it. If its host is gone, the next attempt to connect shows that.
func contactOf(err error) Contact {
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return ContactRefused
	case errors.As(err, new(*resp.DialError)):
		return ContactNone
	}
	return ContactAccepted
}

// answerOf returns the state that an error stands for, and the error in words. The
// state is StateUnknown if the server has not answered.
func answerOf(addr string, err error) (State, error) {
	reason := redis.Explain(addr, err)
	if errors.Is(err, secure.ErrCertificate) || errors.Is(err, secure.ErrPlain) || secure.Refused(err) {
		return StateDenied, reason // another master would not mend that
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

// figuresEvery says that one of so many frequent probes asks for more than the replication: what the server holds and does, and
// whether it serves commands.
const figuresEvery = 5

// capabilitiesEvery says that one of so many probes asks again what the server can do: somebody may have set it anew.
const capabilitiesEvery = 300

// question is one command of a probe, and who reads its reply.
type question struct {
	args []string
	read func(o *observation, addr string, r resp.Reply)
}

// questions returns the questions of the next probe. INFO says most and is read
// first. The error of PING is read after it, since it may say better why the server
// serves nothing.
func (w *watch) questions() []question {
	interval, _ := w.prober.pace()
	full := w.fresh || w.uncounted || w.probes%figuresEvery == 0 || w.prober.intervalOf(w) > interval
	q := []question{{[]string{"INFO", "replication"}, (*observation).readReplication}}
	if full {
		q = []question{{[]string{"INFO"}, (*observation).readAll}, {fence.CountPermanent(), (*observation).readReserved}}
	} else if !w.master {
		q[0].args = []string{"INFO"} // for Replication.Rejected
	}
	if !w.steady || w.probes%figuresEvery == 0 {
		q = append(q, question{[]string{"PING"}, (*observation).readPing})
	}
	if w.probes%figuresEvery == 0 {
		q = append(q, question{redis.AskSentinels, (*observation).readSentinels})
	}
	return q
}

func (o *observation) readReplication(addr string, r resp.Reply) { o.readInfo(addr, r) }

// readInfo reads what both forms of INFO have, and returns all fields.
func (o *observation) readInfo(addr string, r resp.Reply) resp.Info {
	if err := r.Err(); err != nil {
		// INFO is answered while loading and without a master. So an error means that
		// the server refuses this node, or that a script blocks it for everyone.
		o.answer, o.err = answerOf(addr, err)
		return nil
	}
	info := resp.ParseInfo(r.Text())
	found := redis.ParseReplication(info)
	o.replication, o.followers = &found, redis.Followers(info)
	o.answer = StateUp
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
	}
	for _, keys := range redis.ParseKeyspace(info) {
		load.Keys += keys
	}
	o.load, o.maxMemory, o.policy = &load, info.Int("maxmemory"), info["maxmemory_policy"]
}

// seconds reads a number of seconds with a fraction; 0 if it is none.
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
		// Only an error that stops other commands, too, counts. LinkUp covers
		// -MASTERDOWN, and a PING that is forbidden or renamed means nothing.
		if answer, reason := answerOf(addr, err); answer == StateLoading || answer == StateBusy {
			o.answer, o.err = answer, reason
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
