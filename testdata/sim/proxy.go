package sim

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/tidwall/redcon"

	"codis/migrate/fence"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router"
	"codis/router/affinity"
	"codis/router/command"
	"codis/router/door"
	"codis/router/password"
	"codis/router/resp"
	"codis/testdata/sim/network"
)

// proxy replaces the router. It passes CODIS commands to the node, and sends one client's requests to the masters under the
// router's rules: only with a lease, never to a paused slot or an unrecorded process, and no table is acknowledged while a request
// under an older one is in flight to a slot that it pauses.
type proxy struct {
	inert
	w       *world
	process *network.Process
	cfg     router.Config
	admin   router.Admin
	name    string
	ctx     context.Context
	cancel  context.CancelFunc
	// turn is held during a request, and guards conns.
	turn  chan struct{}
	conns map[string]*backend

	mu       sync.Mutex // guards the fields below
	state    *topology.State
	acked    uint64
	inFlight int // the slot, or -1
	writes   map[string]uint64
}

type backend struct {
	*resp.Client
	runID string
}

func newProxy(w *world, p *network.Process, c router.Config, ops router.Admin) *proxy {
	x := &proxy{w: w, process: p, cfg: c, admin: ops, name: fence.Owner{Node: c.NodeID, Token: rand.Text()[:8]}.Name(),
		turn: make(chan struct{}, 1), conns: map[string]*backend{}, state: topology.NewState(), inFlight: -1, writes: map[string]uint64{}}
	x.ctx, x.cancel = context.WithCancel(resp.WithNetwork(context.Background(), p))
	return x
}

func (x *proxy) Start(context.Context) error {
	go redcon.Serve(x.cfg.Listener, func(c redcon.Conn, cmd redcon.Command) { // ends when Stop closes the listener
		c.WriteRaw(x.admin.ServeRESP(x.ctx, "peer", cmd.Args))
	}, nil, nil)
	return nil
}

func (x *proxy) Stop(context.Context) error {
	x.cancel()
	return x.cfg.Listener.Close()
}

func (x *proxy) UsersConfirmed() bool { return x.cfg.Clock() < x.cfg.LeaseUntil() }

func (x *proxy) Ready() (bool, string) { return x.UsersConfirmed(), "the node has no lease" }

func (x *proxy) SetState(s *topology.State) {
	x.w.do(func() { x.w.observe(s) })
	x.update(func() { x.state = s })
}

// update calls f with the mutex held, and then acknowledges the table if it may.
func (x *proxy) update(f func()) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if f(); x.state.Epoch > x.acked && (x.inFlight < 0 || x.state.HeldBy(x.inFlight) == 0) {
		x.acked = x.state.Epoch
		x.cfg.Acked(x.acked)
	}
}

func (x *proxy) AckedEpoch() (epoch uint64) {
	x.update(func() { epoch = x.acked })
	return epoch
}

func (x *proxy) Acknowledged(addr string) (n uint64) {
	x.update(func() { n = x.writes[addr] })
	return n
}

// served is the outcome of a request.
type served struct {
	reply resp.Reply
	// state is the table that routed the request, runID the server's, and sent when the request left.
	state *topology.State
	slot  int
	runID string
	sent  time.Time
}

var errNotSent = errors.New("the slot is paused, the master is unrecorded, or the node has no lease")

// do sends a command for a key to its master. It waits for up to hold-deadline while it cannot.
func (x *proxy) do(args ...string) (r served, err error) {
	x.turn <- struct{}{}
	defer func() { <-x.turn }()
	for began := time.Now(); ; time.Sleep(20 * time.Millisecond) {
		if r, err = x.try(args); !errors.Is(err, errNotSent) || time.Since(began) > r.state.Settings.Duration("hold-deadline") {
			return r, err
		}
	}
}

func (x *proxy) try(args []string) (r served, err error) {
	x.process.Running()
	routable := false
	x.update(func() {
		r.state, r.slot = x.state, x.state.Placement().Slot(0, []byte(args[1]))
		if x.UsersConfirmed() && x.state.HeldBy(r.slot) == 0 && x.state.Slots[r.slot].Group != 0 {
			x.inFlight, routable = r.slot, true
		}
	})
	if !routable {
		return r, errNotSent
	}
	defer x.update(func() { x.inFlight = -1 })
	s, g, expiry := r.state, r.state.Groups[r.state.Slots[r.slot].Group], x.cfg.LeaseUntil()
	b, err := x.connect(redis.TargetFor(s, g.ID, g.Master), s.Settings)
	if err != nil {
		return r, err
	}
	// The leader closes the connections of a node whose lease has lapsed, so a connection must predate the check.
	if want := recorded(g, g.Master).RunID; x.cfg.Clock() >= expiry || want != "" && want != b.runID {
		x.disconnect(g.Master)
		return r, errNotSent
	}
	cmds, replicas := [][]string{args}, s.Settings.Int("durability-replicas")
	if args[0] == "SET" && replicas > 0 {
		cmds = append(cmds, []string{"WAIT", strconv.Itoa(replicas), fmt.Sprint(s.Settings.Duration("durability-timeout").Milliseconds())})
	}
	r.runID, r.sent = b.runID, time.Now()
	replies, err := b.Pipeline(x.ctx, cmds...)
	switch {
	case err != nil:
		x.disconnect(g.Master)
		return r, err
	case replies[0].Err() != nil:
		return r, replies[0].Err()
	case len(replies) > 1 && replies[1].Int < int64(replicas):
		return r, errors.New("too few replicas have the write")
	case !x.UsersConfirmed():
		return r, errors.New("the lease has expired")
	}
	if r.reply = replies[0]; args[0] == "SET" {
		x.update(func() { x.writes[g.Master]++ })
	}
	return r, nil
}

func recorded(g topology.Group, addr string) topology.Server {
	for _, v := range g.Servers {
		if v.Addr == addr {
			return v
		}
	}
	return topology.Server{}
}

func (x *proxy) connect(t redis.Target, s topology.Settings) (*backend, error) {
	if b := x.conns[t.Addr]; b != nil {
		return b, nil
	}
	c, err := resp.Dial(x.ctx, t.Options(x.name, s.Duration("backend-dial-timeout"), s.Duration("backend-timeout")))
	if err != nil {
		return nil, err
	}
	runID, err := redis.AskRunID(x.ctx, c)
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	x.conns[t.Addr] = &backend{c, runID}
	return x.conns[t.Addr], nil
}

func (x *proxy) disconnect(addr string) {
	x.conns[addr].Close()
	delete(x.conns, addr)
}

// inert has the router's methods that do not affect the control plane.
type inert struct{}

func (inert) Drain(context.Context)                           {}
func (inert) SetHealth(map[string]router.Health)              {}
func (inert) SetNodes([]door.Node)                            {}
func (inert) SetPasswords(router.Passwords)                   {}
func (inert) Affinities(context.Context) affinity.Record      { return nil }
func (inert) ForgetAffinities(context.Context)                {}
func (inert) Answer([][]byte) []byte                          { return nil }
func (inert) Commands(context.Context) *command.Catalog       { return nil }
func (inert) Figures() router.Figures                         { return router.Figures{} }
func (inert) ClientLimit() (limit int, files, rejecting bool) { return 0, false, false }
func (inert) MemoryBudget() int64                             { return 0 }
func (inert) Usage(context.Context) router.Usage              { return router.Usage{} }

func (inert) Collector() prometheus.Collector {
	return prometheus.CollectorFunc(func(chan<- prometheus.Metric) {})
}

func (inert) Clients(context.Context, router.ClientFilter) (router.ClientList, error) {
	return router.ClientList{}, nil
}

func (inert) OldPasswordUsage(context.Context) (client, admin password.Usage, err error) {
	return client, admin, nil
}
