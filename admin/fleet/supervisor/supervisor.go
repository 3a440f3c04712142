// Package supervisor runs the managed Redis servers of one node: it starts, adopts, configures and stops them according to the
// replicated state, and reports their status. It never assigns a role, and leaves the servers running when it stops. Package node
// runs it, and package fleet reads its reports on the leader.
package supervisor

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"golang.org/x/sys/unix"

	"codis/migrate/position"
	"codis/migrate/probe"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/secure"
)

const (
	// A server is checked every busyInterval while it starts or stops, and otherwise every idleInterval.
	busyInterval = 100 * time.Millisecond
	idleInterval = 500 * time.Millisecond
	// binaryInterval is how often the executable's version is queried.
	binaryInterval = 30 * time.Second
	// minFreeDisk is the number of free bytes below which a disk counts as full.
	minFreeDisk = 16 << 20
	// PasswordFile, in Root, holds the servers' password for local tools.
	PasswordFile = "password"
)

// Config is the node's local configuration. All paths come from here, never from the replicated state.
type Config struct {
	// Node and Dir are the node's ID and data directory.
	Node, Dir string
	// Executable is the argument of FindBinary, and Bind the host that servers listen on.
	Executable, Bind string
	// Host is the host of the node's advertised address, at which its servers must be recorded.
	Host string
	// Capacity is how many servers the node may run, on ports from Port upward.
	Capacity, Port int
	TLS            secure.Files
	// Launcher defaults to System.
	Launcher Launcher
	// State returns the node's topology, and whether a lease shows that it is current.
	State func() (s *topology.State, current bool)
	// MayStop returns an error if a replica must not be taken down now.
	MayStop func(context.Context, *topology.State, topology.ManagedServer) error
	// Inspect checks and repairs the files of a server that is about to start, and describes their end. It reads them completely if
	// thorough is set. Preserve links a server's files into the journal. Both may be nil.
	Inspect func(m topology.ManagedServer, thorough bool) (position.Tail, error)
	// Amend is called after Inspect, and corrects the files that the given Redis release would load wrongly. Journaled reports whether
	// Inspect can restore all of a server's files from the journal.
	Amend     func(m topology.ManagedServer, r Release) error
	Journaled func(id string) bool
	Preserve  func(topology.ManagedServer)
	// Changed is called when the report has changed. It must not block.
	Changed func()
	Logger  *slog.Logger
}

// Report is the status of a node's servers, as sent to the leader.
type Report struct {
	Node string `json:"node"`
	// Host is the node's advertised host. It is empty in reports from versions that cannot adopt servers.
	Host string `json:"host,omitempty"`
	// Process identifies the node's process, and changes with every restart.
	Process  string  `json:"process"`
	Capacity int     `json:"capacity"`
	Port     int     `json:"port"`
	Memory   int64   `json:"memory"`
	Release  Release `json:"release,omitempty"`
	// Unused is the path of a Valkey that the node does not use, because it has found Redis first.
	Unused string `json:"unused,omitempty"`
	// TLS holds the paths of the node's certificate files.
	TLS secure.Files `json:"tls,omitzero"`
	// Problem is why the node cannot start servers.
	Problem string `json:"problem,omitempty"`
	// DiskFull is set if the node's servers cannot persist data or finish a full sync for lack of disk space.
	DiskFull bool `json:"disk_full,omitempty"`
	Disk     Disk `json:"disk,omitzero"`
	// Findings lists the host's settings that do not suit Redis, as of the node's start.
	Findings []Finding `json:"findings,omitempty"`
	// Servers is keyed by ID. A server is absent until it has been checked.
	Servers map[string]Status `json:"servers,omitempty"`
	// Claims describes the local directories of servers that the topology assigns to other nodes, by server ID. The leader may
	// reassign those servers to this node.
	Claims map[string]Claim `json:"claims,omitempty"`
	// Leftovers are the first few directories that no server uses. Their data is never touched.
	Leftovers []string `json:"leftovers,omitempty"`
	// Occupied lists the addresses of servers that still run in leftover directories.
	Occupied []string `json:"occupied,omitempty"`
}

// Disk holds the size and the available space of a file system in bytes. Both are 0 if it does not report them.
type Disk struct {
	Size int64 `json:"size"`
	Free int64 `json:"free"`
}

// Status is the condition of one server.
type Status struct {
	PID int `json:"pid,omitempty"`
	// RunID is set once the process has loaded its data.
	RunID   string  `json:"run_id,omitempty"`
	Release Release `json:"release,omitempty"`
	// Error is the last failure, until the server is up again.
	Error string `json:"error,omitempty"`
	// Lost is set if the server's data is missing, in which case the server is not started.
	Lost bool `json:"lost,omitempty"`
	// Removed means that a retired server has been stopped and cleaned up.
	Removed bool `json:"removed,omitempty"`
	// Revision is the revision of the layout whose settings were last sent to the process. Rejected is the error if the process
	// refused a setting.
	Revision uint64 `json:"revision,omitempty"`
	Rejected string `json:"rejected,omitempty"`
	// Symptoms holds the signs of trouble that the node has seen in this server. Its DiskFull is never set; see Report.DiskFull.
	Symptoms probe.Reported `json:"symptoms,omitzero"`
}

// Supervisor runs one node's servers.
type Supervisor struct {
	cfg         Config
	root        string
	minFreeDisk uint64
	// refreshing keeps an older Refresh from overwriting a newer one.
	refreshing sync.Mutex

	mu     sync.Mutex // guards the fields below
	report Report
	// upSince is when Started began to succeed, or zero.
	upSince time.Time
}

// New returns a Supervisor, and undoes an earlier Stop.
func New(cfg Config) (*Supervisor, error) {
	root, err := filepath.Abs(Root(cfg.Dir))
	if err == nil && cfg.Capacity > 0 {
		err = os.MkdirAll(root, 0o700)
	}
	if err != nil {
		return nil, err
	}
	cfg.Logger = cfg.Logger.With("component", "supervisor")
	var findings []Finding
	if cfg.Capacity > 0 && cfg.launcher() == System {
		findings = thisHost().check(cfg.Capacity)
	}
	return &Supervisor{cfg: cfg, root: root, minFreeDisk: minFreeDisk, report: Report{
		Node: cfg.Node, Host: cfg.Host, Process: rand.Text(), Capacity: cfg.Capacity, Port: cfg.Port, Memory: machineMemory(), TLS: cfg.TLS,
		Findings: findings, Servers: map[string]Status{},
	}}, Resume(cfg.Dir)
}

// Report returns the current report without blocking. It returns nil if the node neither runs nor offers managed servers.
func (v *Supervisor) Report() *Report {
	v.mu.Lock()
	defer v.mu.Unlock()
	r := v.report
	if r.Capacity+len(r.Servers) == 0 || r.Release == "" && r.Problem == "" {
		return nil
	}
	r.Servers = maps.Clone(r.Servers)
	return &r
}

// Refresh checks the executable and the directory again.
func (v *Supervisor) Refresh(ctx context.Context) {
	v.refreshing.Lock()
	defer v.refreshing.Unlock()
	s, _ := v.cfg.State()
	if v.cfg.Capacity == 0 && !slices.ContainsFunc(s.Fleet.Servers, v.owns) {
		return
	}
	binary, err := v.cfg.launcher().Find(ctx, v.cfg.Executable)
	if err == nil {
		_, err = v.cfg.useTLS(s)
	}
	if root := directory(v.root); err == nil && s.Fleet.Password != "" && root.read(PasswordFile) != s.Fleet.Password {
		if err = os.MkdirAll(v.root, 0o700); err == nil {
			err = root.write(PasswordFile, s.Fleet.Password+"\n")
		}
	}
	full := v.diskFull()
	if full {
		err = fmt.Errorf("the disk of %s is full; free some space", v.root)
	}
	if stopped(v.root) {
		err = errStopped
	}
	v.mu.Lock()
	if v.report.Unused = ""; v.cfg.Executable == "" && strings.HasPrefix(string(binary.Release), "redis") {
		v.report.Unused, _ = lookPath("valkey-server")
	}
	v.report.Release, v.report.Problem, v.report.DiskFull = binary.Release, errorText(err), full
	v.mu.Unlock()
	v.cfg.Changed()
}

// diskFull updates the report's Disk, and reports whether less than minFreeDisk is available.
func (v *Supervisor) diskFull() bool {
	var disk unix.Statfs_t
	if unix.Statfs(v.root, &disk) != nil {
		disk = unix.Statfs_t{}
	}
	d := Disk{Size: int64(disk.Blocks) * int64(disk.Bsize), Free: int64(disk.Bavail) * int64(disk.Bsize)}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.report.Disk = d
	return d.Size > 0 && uint64(d.Free) < v.minFreeDisk
}

func (v *Supervisor) owns(m topology.ManagedServer) bool { return m.Node == v.cfg.Node }

// Run supervises the servers until ctx is done. changed signals a new topology.
func (v *Supervisor) Run(ctx context.Context, changed <-chan struct{}) {
	var all sync.WaitGroup
	defer all.Wait()
	all.Go(func() { v.watchDirectories(ctx) })
	wake := map[string]chan struct{}{}
	var refreshed time.Time
	for inputs := ""; ctx.Err() == nil; {
		s, _ := v.cfg.State()
		for _, m := range s.Fleet.Servers {
			if v.owns(m) && wake[m.ID] == nil {
				signal := make(chan struct{}, 1)
				wake[m.ID] = signal
				all.Go(func() { v.supervise(ctx, m, signal) })
			}
		}
		for id, signal := range wake {
			if m, _ := s.Fleet.Server(id); !v.owns(m) {
				close(signal)
				delete(wake, id)
			} else if len(signal) == 0 {
				signal <- struct{}{}
			}
		}
		if now := fmt.Sprint(len(wake), stopped(v.root), v.diskFull(), s.Fleet.Password, s.Settings.Text("backend-tls")); now != inputs || time.Since(refreshed) > binaryInterval {
			v.Refresh(ctx)
			inputs, refreshed = now, time.Now()
		}
		select {
		case <-changed:
		case <-period.After(idleInterval):
		case <-ctx.Done():
		}
	}
}

// supervise monitors one server until the wake channel is closed. Each server has its own goroutine, so that a hung server does not
// delay the others.
func (v *Supervisor) supervise(ctx context.Context, m topology.ManagedServer, wake <-chan struct{}) {
	srv := &server{cfg: v.cfg, id: m.ID, dir: directory(filepath.Join(v.root, m.ID))}
	for listed := true; listed; {
		s, _ := v.cfg.State()
		if now, _ := s.Fleet.Server(m.ID); v.owns(now) {
			m = now
		}
		srv.log = v.cfg.Logger.With("server", m.Addr, "group", m.Group)
		var soon <-chan time.Time
		if srv.check(ctx) {
			soon = time.After(busyInterval)
		}
		if ctx.Err() != nil {
			return // an interrupted check has no valid result
		}
		v.mu.Lock()
		before := v.report.Servers[m.ID]
		v.report.Servers[m.ID] = srv.Status
		v.mu.Unlock()
		if before != srv.Status {
			v.cfg.Changed()
		}
		select {
		case _, listed = <-wake:
		case <-soon:
		case <-ctx.Done():
			return
		}
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	delete(v.report.Servers, m.ID)
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// machineMemory returns the size of RAM, or the cgroup's limit if that is lower.
func machineMemory() int64 {
	size, _ := memlimit.FromSystem()
	if limit, err := memlimit.FromCgroup(); err == nil && limit > 0 {
		size = min(size, limit)
	}
	return int64(size)
}
