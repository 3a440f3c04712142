// Package scratch runs a temporary Redis server that holds a group's former data, because only a server can decode every value. A
// node runs one for `codis rewind`, and the command runs its own if no node can. The server stops when its client stops asking for
// it, and before the machine runs out of memory.
package scratch

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"codis/admin/fleet/supervisor"
	"codis/admin/internal/aof"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/bytesize"
)

const (
	// Lease is how long a server outlives the last request for it.
	Lease = 10 * time.Second
	// checkInterval is how often the free memory is checked, and memoryMargin how much must remain.
	checkInterval = 25 * time.Millisecond
	memoryMargin  = 128 << 20
	// minDatabases is enough for files whose number of databases is unknown.
	minDatabases = 1024
)

// settings override those of a managed server.
const settings = `maxmemory 0
appendfsync no
auto-aof-rewrite-percentage 0
repl-diskless-load on-empty-db
client-output-buffer-limit pubsub 0 0 0
oom-score-adj yes
oom-score-adj-values 2000 2000 2000
`

// Request starts a server, or renews the lease of the one that an earlier Request with this ID has started.
type Request struct {
	ID string `json:"id"`
	// Memory is the expected size of the data that the client will send, and Databases the number of databases that it needs.
	Memory    int64 `json:"memory,omitempty"`
	Databases int   `json:"databases,omitempty"`
	// Done stops the server.
	Done bool `json:"done,omitempty"`
}

// Status describes a server. It is an isolated replica.
type Status struct {
	// Addr and Password are empty until the server has loaded its files.
	Addr     string `json:"addr"`
	Password string `json:"password"`
	// Busy means that another client's server is running.
	Busy  bool   `json:"busy"`
	Error string `json:"error"`
}

// Config describes a machine.
type Config struct {
	// Servers provides the executable, addresses, TLS files and topology.
	Servers supervisor.Config
	// Dir is a directory that only this Host uses.
	Dir string
	// Room returns the bytes that Dir may use.
	Room func() int64
}

// Host runs one temporary server at a time. It is safe for concurrent use.
type Host struct {
	cfg Config
	// available returns the bytes of memory that are free.
	available func() int64

	mu  sync.Mutex // guards job and its status and renewed fields
	job *job
}

type job struct {
	id      string
	stop    context.CancelFunc
	done    chan struct{}
	status  Status
	renewed time.Time
}

// ownFile matches the names in a server's directory.
var ownFile = regexp.MustCompile(`^(redis\.(conf|log|pid)|appendonly(dir|\.aof)|dump\.rdb|temp-.*|codis-(ca|cert)\.pem)$`)

// NewHost returns a Host, and deletes the files that an earlier process has left. If Dir has other files, it uses another name.
func NewHost(cfg Config) *Host {
	entries, _ := os.ReadDir(cfg.Dir) // it is usually missing
	if slices.ContainsFunc(entries, func(e os.DirEntry) bool { return !ownFile.MatchString(e.Name()) }) {
		cfg.Dir += ".codis"
	}
	_ = os.RemoveAll(cfg.Dir) // the next server fails if they remain
	return &Host{cfg: cfg, available: availableMemory}
}

// Serve handles a request without waiting for the server to load. It calls files when it starts a server.
func (h *Host) Serve(r Request, files func() (Files, error)) Status {
	h.mu.Lock()
	j := h.job
	switch {
	case j != nil && j.id == r.ID && r.Done:
		h.mu.Unlock()
		j.stop()
		<-j.done
		return Status{}
	case j != nil && j.id == r.ID:
	case r.Done || j != nil && !j.finished():
		h.mu.Unlock()
		return Status{Busy: !r.Done}
	default:
		ctx, stop := context.WithCancel(context.Background())
		j = &job{id: r.ID, stop: stop, done: make(chan struct{})}
		h.job = j
		go func() { // Close waits for it
			defer close(j.done)
			err := h.run(ctx, j, r, files)
			h.setStatus(j, Status{Error: errors.Join(err, os.RemoveAll(h.cfg.Dir)).Error()})
		}()
	}
	defer h.mu.Unlock()
	j.renewed = time.Now()
	return j.status
}

func (j *job) finished() bool {
	select {
	case <-j.done:
		return true
	default:
		return false
	}
}

func (h *Host) setStatus(j *job, s Status) {
	h.mu.Lock()
	defer h.mu.Unlock()
	j.status = s
}

// Close stops the server, if there is one.
func (h *Host) Close() {
	h.mu.Lock()
	j := h.job
	h.mu.Unlock()
	if j != nil {
		j.stop()
		<-j.done
	}
}

// run starts a server and watches it. It returns why the server has stopped.
func (h *Host) run(ctx context.Context, j *job, r Request, find func() (Files, error)) error {
	files, err := find()
	if err != nil {
		return err
	}
	cluster, _ := h.cfg.Servers.State()
	need := max(r.Memory, files.memory())
	if limit, _ := topology.ParseBytes(cluster.Fleet.Config["maxmemory"]); limit > 0 && files.Length > limit { // most commands replace a value
		need -= files.Length - limit
	}
	if free := h.available() - memoryMargin; need > free {
		return fmt.Errorf("a temporary server needs about %s of memory, and the machine has %s to spare", bytesize.Format(need), bytesize.Format(max(0, free)))
	}
	if room := h.cfg.Room(); files.Length > room {
		return fmt.Errorf("a temporary server needs %s of disk space, and the machine has %s to spare", bytesize.Format(files.Length), bytesize.Format(max(0, room)))
	}
	binary, err := supervisor.FindBinary(ctx, h.cfg.Servers.Executable)
	if err != nil {
		return err
	}
	if err := files.copyTo(h.cfg.Dir, aof.ReplayOf(string(binary.Release))); err != nil {
		return err
	}
	addr, err := h.freeAddr(cluster)
	if err != nil {
		return err
	}
	own := &topology.State{Settings: cluster.Settings}
	own.Fleet.Password, own.Fleet.Databases = rand.Text(), max(r.Databases, cluster.Fleet.Databases, minDatabases)
	cmd, logTail, err := h.cfg.Servers.Command(ctx, own, addr, h.cfg.Dir, settings+files.settings())
	if err != nil {
		return err
	}
	exited := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // the kernel kills the child when this thread ends
		cmd.SysProcAttr = childAttributes()
		cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
		exited <- cmd.Run()
	}()
	target := redis.NewTarget(own, addr, &topology.Credentials{Password: own.Fleet.Password})
	var loading sync.WaitGroup
	defer loading.Wait()
	loading.Go(func() { h.awaitLoaded(ctx, j, target, files) })
	defer j.stop()
	for reason := error(nil); ; {
		select {
		case err := <-exited:
			return cmp.Or(reason, ctx.Err(), fmt.Errorf("the temporary server exited (%v): %s", err, h.exitReason(logTail)))
		case <-time.After(checkInterval):
		}
		h.mu.Lock()
		abandoned := time.Since(j.renewed) > Lease
		h.mu.Unlock()
		if abandoned {
			reason = errors.New("the temporary server was stopped, because its client was unreachable")
		} else if h.available() < memoryMargin {
			reason = errors.New("the temporary server was stopped, because the machine is running out of memory")
		}
		if reason != nil {
			j.stop()
		}
	}
}

// loadFailure matches the line with which a server rejects its files. A crash report may follow it.
var loadFailure = regexp.MustCompile(`(?m)# (Bad file format reading the append only file \S+|.*(?:RDB|AOF|append only file).*)`)

// exitReason returns the cause that the server has logged.
func (h *Host) exitReason(logTail func() string) string {
	log, _ := os.ReadFile(filepath.Join(h.cfg.Dir, "redis.log"))
	if m := loadFailure.FindSubmatch(log); m != nil {
		return fmt.Sprintf("it cannot load the files, which may be damaged: %.200s", bytes.TrimRight(m[1], ": "))
	}
	return logTail()
}

// awaitLoaded publishes the server's address once it has loaded its files, and deletes those.
func (h *Host) awaitLoaded(ctx context.Context, j *job, t redis.Target, files Files) {
	for ctx.Err() == nil {
		c, err := redis.Dial(ctx, t)
		if err == nil {
			if _, err = c.Do(ctx, "DBSIZE"); err == nil { // fails while it is loading
				_, err = c.Do(ctx, "CONFIG", "SET", "appendonly", "no")
			}
			c.Close()
		}
		if err == nil {
			files.removeFrom(h.cfg.Dir)
			h.setStatus(j, Status{Addr: t.Addr, Password: t.Auth.Password})
			return
		}
		time.Sleep(checkInterval) // poll, because Redis sends no notification
	}
}

// freeAddr returns an address with the first free port after those that the node's own servers need. Without a port range, the
// system chooses one.
func (h *Host) freeAddr(s *topology.State) (addr string, err error) {
	const tries = 100
	c := h.cfg.Servers
	for port := c.Port + c.Capacity; port < c.Port+c.Capacity+tries; port++ {
		if s.UsesAddr(net.JoinHostPort(c.Host, strconv.Itoa(port))) {
			continue
		}
		var l net.Listener
		if l, err = net.Listen("tcp", net.JoinHostPort(c.Bind, strconv.Itoa(port))); err == nil {
			defer l.Close()
			return net.JoinHostPort(c.Host, strconv.Itoa(l.Addr().(*net.TCPAddr).Port)), nil
		}
	}
	return "", fmt.Errorf("no port is free for a temporary server: %w", err)
}
