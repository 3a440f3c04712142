package sim

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"codis/admin/config"
	"codis/admin/fleet/supervisor"
	"codis/admin/node"
	"codis/raftstore"
	"codis/router"
	"codis/testdata/sim/model"
	"codis/testdata/sim/network"
)

const (
	clientPort, peerPort, httpPort = 19000, 19001, 19002
	managedPort, externalPort      = 7100, 6400
	serverPassword                 = "server-password"
	// restartDelay is how long the service manager waits before it restarts a process.
	restartDelay = time.Second
)

// machine runs one node, its managed servers and any external servers. The world's mutex guards it, and the methods without a
// comment on that need the mutex held.
type machine struct {
	w *world
	// id is the node's ID, and name the machine's. They differ for a clone.
	id, name, site, ip, dir string
	secret                  string        // the configured cluster secret
	host                    *network.Host // nil while the power is off
	node                    *nodeProcess  // nil unless the node runs
	// closing is the last node, until it has released its directory.
	closing *nodeProcess
	// servers has the last process in each directory, and externals lists the directories of the external servers.
	servers   map[string]*server
	externals []string
	// held keeps the service manager from starting the node, and busy excludes other faults that start or end processes.
	held, busy bool
	// rejoins makes the node replace its former membership, as --bootstrap-expect does.
	rejoins bool
	// failure is why the node last failed to start or to run.
	failure error
	// faults tracks what has affected the machine's servers, and nodeFaults what has affected its node.
	faults, nodeFaults disturbance
	skew, syncDelay    atomic.Int64
	// stalled blocks the node's writes to its disk, and full fails those of the servers.
	stalled, full atomic.Bool
	// terms has the last stored Raft term of each incarnation.
	terms map[string]uint64
}

type nodeProcess struct {
	*network.Process
	// leased is when the process first had a lease.
	leased time.Time
	stop   context.CancelFunc
	killed atomic.Bool
	proxy  *proxy // nil until the node has started
}

type server struct {
	*model.Server
	m   *machine
	pid int
	// dark is set once the server's machine has lost power, and wiped once the server's files are lost.
	dark, wiped bool
	// release unlocks the directory of a managed server, and reports its exit.
	release func()
}

func (s *server) running() bool {
	select {
	case <-s.Done():
		return false
	default:
		return true
	}
}

func (s *server) kill() {
	if s.running() {
		s.Kill()
		s.release()
	}
}

func (m *machine) dnsName() string { return m.name + ".sim.test" }

func (m *machine) addr(port int) string {
	if m.w.Names {
		return net.JoinHostPort(m.dnsName(), strconv.Itoa(port))
	}
	return net.JoinHostPort(m.ip, strconv.Itoa(port))
}

func (m *machine) powerOn() {
	host := m.w.net.Boot(m.ip, m.site)
	if m.host = host; m.servers == nil {
		m.servers = map[string]*server{}
	}
	go func() { // the service manager
		for on := true; on; time.Sleep(restartDelay) {
			m.w.do(func() {
				if on = m.host == host; on {
					m.startServices()
				}
			})
		}
	}()
}

func (m *machine) startServices() {
	for _, dir := range m.externals {
		if s := m.servers[dir]; !m.busy && (s == nil || !s.running()) {
			m.startExternal(dir)
		}
	}
	m.startNode()
}

func (m *machine) powerOff() {
	if m.host == nil {
		return
	}
	m.host.PowerOff()
	m.host = nil
	m.killNode()
	for _, s := range m.servers {
		s.kill()
		s.LosePower(rand.Float64())
	}
}

func (m *machine) killNode() {
	if p := m.node; p != nil {
		p.killed.Store(true)
		p.Kill()
		p.stop()
		m.node = nil
	}
}

func (m *machine) config() config.Config {
	c := config.DefaultConfig()
	c.ID, c.Dir, c.Site, c.Version, c.Secret, c.AllowUnprotected = m.id, filepath.Join(m.dir, "node"), m.site, "v1.0.0", m.secret, true
	c.Addr, c.PeerAddr, c.HTTPAddr = fmt.Sprint("0.0.0.0:", clientPort), fmt.Sprint("0.0.0.0:", peerPort), fmt.Sprint("0.0.0.0:", httpPort)
	c.AdvertiseAddr, c.AdvertisePeerAddr, c.AdvertiseHTTPAddr = m.addr(clientPort), m.addr(peerPort), m.addr(httpPort)
	if !m.w.External {
		c.Servers = config.Servers{Count: 2 + (m.w.Groups+1)*(m.w.Replicas+1), Port: managedPort}
	}
	for _, other := range m.w.machines[:min(len(m.w.machines), founders)] {
		if other.id != m.id {
			c.Join = append(c.Join, other.addr(clientPort))
		}
	}
	if m.rejoins {
		c.Join, c.BootstrapExpect = append(c.Join, m.addr(clientPort)), len(c.Join)+1
	}
	return c
}

// startNode starts the node unless it runs or is held.
func (m *machine) startNode() {
	if m.host == nil || m.closing != nil || m.held {
		return
	}
	ctx, stop := context.WithCancel(context.Background())
	p, cfg := &nodeProcess{Process: m.host.Spawn(), stop: stop}, m.config()
	m.node, m.closing = p, p
	go func() {
		<-ctx.Done()
		time.Sleep(2 * time.Minute)
		if locked(m.w, func() bool { return m.closing == p }) {
			stacks := make([]byte, 16<<20)
			m.w.violate("shutdown", "node %s does not exit", m.name)
			m.w.note("%s", stacks[:runtime.Stack(stacks, true)])
		}
	}()
	go func() {
		defer stop()
		err := m.runNode(ctx, p, cfg)
		p.Kill()
		m.w.do(func() {
			if m.node, m.closing = nil, nil; err != nil && !p.killed.Load() {
				m.failure = err
				m.w.log(m.name, "exited: "+err.Error())
			}
			if errors.Is(err, raftstore.ErrRestart) || p.killed.Load() {
				m.startNode()
			}
		})
	}()
}

// runNode does what node.Serve does. It is called without the mutex.
func (m *machine) runNode(ctx context.Context, p *nodeProcess, cfg config.Config) error {
	// Lease clocks have arbitrary origins, and differ in their rate by up to 2%.
	booted, origin, rate := time.Now(), rand.Int64N(1e15)+1e12, 0.99+rand.Float64()/50
	var store atomic.Pointer[raftstore.Store]
	platform := node.Platform{
		Network: p.Process, Launcher: launcher{m, p}, PollFiles: true,
		Clock: func() int64 { return origin + int64(rate*float64(time.Since(booted))) },
		BeforeWrite: func() error {
			m.checkTerm(store.Load())
			// A write of the Raft log calls fsync twice.
			for delay := 200*time.Microsecond + 2*time.Duration(m.syncDelay.Load()); ctx.Err() == nil; delay = time.Second {
				select {
				case <-time.After(delay):
				case <-ctx.Done():
				}
				if !m.stalled.Load() {
					break
				}
			}
			if !p.Running() {
				return syscall.EIO
			}
			return nil
		},
		NewProxy: func(c router.Config, ops router.Admin) (node.Proxy, error) {
			x := newProxy(m.w, p.Process, c, ops)
			m.w.do(func() { p.proxy = x })
			return x, nil
		},
	}
	n, err := platform.Start(ctx, cfg, slog.New(nodeLog{m: m, process: p}))
	if err != nil {
		return err
	}
	store.Store(n.Store())
	m.checkTerm(n.Store())
	m.w.do(func() { m.failure = nil })
	select {
	case <-ctx.Done():
	case <-n.Store().Failed():
	}
	closing, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	failure := n.Store().Err()
	m.checkTerm(n.Store())
	return errors.Join(failure, n.Close(closing))
}

// checkTerm checks that the stored term has not decreased. It is called without the mutex, before each write and at each start and
// stop. The store is nil while the node starts.
func (m *machine) checkTerm(s *raftstore.Store) {
	if s == nil {
		return
	}
	m.w.do(func() {
		incarnation, term, err := s.StoredTerm()
		if err != nil { // a new node has no term
			return
		}
		if last := m.terms[incarnation]; term < last {
			m.w.violate("term", "node %s has stored term %d after term %d", m.name, term, last)
		}
		m.terms[incarnation] = term
	})
}

// addExternal creates and starts an external server, and returns its address.
func (m *machine) addExternal() string {
	dir := filepath.Join(m.dir, strconv.Itoa(externalPort+len(m.externals)))
	m.externals = append(m.externals, dir)
	m.startExternal(dir)
	return m.addr(externalPort + len(m.externals) - 1)
}

func (m *machine) startExternal(dir string) {
	path, port := filepath.Join(dir, "redis.conf"), filepath.Base(dir)
	_, err := os.Stat(path)
	if err != nil {
		text := fmt.Sprintf("port %s\nappendonly yes\nrequirepass %s\nmasterauth %[2]s\nrepl-diskless-sync-delay 0\n", port, serverPassword)
		err = errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(path, []byte(text), 0o600))
	}
	if err == nil {
		_, err = m.startServer(dir, func() {})
	}
	if err != nil {
		m.w.violate("model", "start %s: %v", dir, err)
	}
}

func (m *machine) startServer(dir string, release func()) (*server, error) {
	duration := func(n *atomic.Int64) func() time.Duration {
		return func() time.Duration { return time.Duration(n.Load()) }
	}
	var s *server
	process, err := model.Start(model.Machine{
		Exit: func() { go m.w.do(func() { s.kill() }) },
		Host: m.host, Skew: duration(&m.skew), SyncDelay: duration(&m.syncDelay), DiskFull: m.full.Load,
		Unknown: func(args []string) { m.w.violate("model", "it lacks the command %.60q", args) },
	}, filepath.Join(dir, "redis.conf"))
	if err != nil {
		return nil, err
	}
	port, _ := strconv.Atoi(process.Setting("port"))
	s = &server{Server: process, m: m, pid: 1000 + len(m.w.processes), release: release}
	m.servers[dir], m.w.servers[m.addr(port)], m.w.processes[s.RunID] = s, s, s
	return s, nil
}

// launcher starts model servers for a node. Its methods take the world's mutex.
type launcher struct {
	m    *machine
	node *nodeProcess
}

func (launcher) Find(context.Context, string) (supervisor.Binary, error) {
	return supervisor.Binary{Path: "model", Release: "redis " + model.Version}, nil
}

// act calls f with the mutex held, unless the node has been killed.
func (l launcher) act(f func() error) error {
	alive := l.node.Running()
	return locked(l.m.w, func() error {
		if !alive || l.node.killed.Load() {
			return context.Canceled
		}
		return f()
	})
}

func (l launcher) Start(_, dir string, lock *os.File) (<-chan string, error) {
	exit := make(chan string, 1)
	return exit, l.act(func() error {
		inherited, err := syscall.Dup(int(lock.Fd()))
		if err != nil {
			return err
		}
		release := func() { syscall.Close(inherited); exit <- "signal: killed" }
		if _, err = l.m.startServer(dir, release); err != nil {
			release()
		}
		return err
	})
}

func (l launcher) Process(dir string) (pid int, running bool) {
	l.m.w.do(func() {
		if s := l.m.servers[dir]; s != nil && s.running() {
			pid, running = s.pid, true
		}
	})
	return pid, running
}

func (l launcher) Terminate(dir string) (exited bool, err error) {
	err = l.act(func() error {
		s := l.m.servers[dir]
		if exited = s == nil || !s.running(); !exited {
			go func() {
				s.Shutdown()
				l.m.w.do(s.kill)
			}()
		}
		return nil
	})
	return exited, err
}
