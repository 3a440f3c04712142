package node

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"runtime"
	"runtime/debug"
	"time"

	"golang.org/x/sys/unix"

	"codis/admin/config"
	"codis/raftstore"
	"codis/router"
	"codis/router/memory"
)

// Run is like Serve, for a caller that loads the configuration itself. Each value received on changes is applied as a reload.
func Run(ctx context.Context, cfg config.Config, changes <-chan config.Config, log *slog.Logger) error {
	cfg.ReloadSocket = ""
	return Serve(ctx, cfg, Source{changes: changes}, log)
}

// Serve runs a node until ctx is canceled or the store fails. It changes process-wide runtime settings, so a process must call it
// only once. The node restarts in place when a takeover replaces its Raft state, and for Config.Rejoin.
func Serve(ctx context.Context, cfg config.Config, source Source, log *slog.Logger) error {
	requests, stopListening, err := listenForReloads(ctx, cfg.ReloadSocket)
	if err != nil {
		return err
	}
	defer stopListening()
	manager := newService()
	var ballast []byte
	defer func() { runtime.KeepAlive(ballast) }()
	for tuned, added := false, false; ; {
		node, err := Start(ctx, cfg, log)
		if err == nil {
			if !tuned {
				added, ballast, tuned = addProcessors(node.Config.Loops), newBallast(), true
			}
			if r, ok := node.router.(*router.Router); ok && added {
				r.OwnProcessors()
			}
			err = node.serve(ctx, manager, source, requests)
			cfg = node.forRestart(cfg)
		}
		switch {
		case ctx.Err() != nil:
			return err
		case cfg.Rejoin && errors.Is(err, raftstore.ErrRemoved) && !manager.ready: // a node that is removed while it serves must exit
			if err := resetToRejoin(cfg.Dir, log); err != nil {
				return err
			}
			cfg.Rejoin = false
		case node == nil || !errors.Is(err, raftstore.ErrRestart):
			return err
		}
	}
}

// resetToRejoin does what `codis node reset` does.
func resetToRejoin(dir string, log *slog.Logger) error {
	reset, err := raftstore.PlanReset(dir)
	if err != nil {
		return err
	}
	log.Warn("this node was removed; resetting it to rejoin", "archive", reset.Archive)
	return reset.Commit()
}

// forRestart returns cfg with the passwords of the last reload.
func (n *Node) forRestart(cfg config.Config) config.Config {
	last := n.configured.Load()
	cfg.Password, cfg.AdminPassword, cfg.OldPassword, cfg.OldAdminPassword = last.Password, last.AdminPassword, last.OldPassword, last.OldAdminPassword
	cfg.AdminPasswordFile, cfg.OldAdminPasswordFile = "", ""
	return cfg
}

// slowStart is the time after which a node logs why it has not become ready.
const slowStart = 10 * time.Second

// serve handles reloads until ctx is canceled or the store fails, and then closes the node.
func (n *Node) serve(ctx context.Context, manager *service, source Source, requests <-chan chan<- error) (err error) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	go memory.Govern(ctx, n.router.MemoryBudget)
	n.log.Info("serving", "id", n.store.Status().ID, "addr", n.Config.Addr, "peer-addr", n.Config.PeerAddr,
		"http-addr", n.Config.HTTPAddr, "version", n.Config.Version)
	reload := func(load func() (config.Config, error)) error {
		return manager.reload(func() error { return n.reload(load) })
	}
	readyChecks := time.NewTicker(readyInterval)
	defer readyChecks.Stop()
	slow := time.After(slowStart)
	for running := true; running; {
		select {
		case <-slow:
			if ready, reason := n.Ready(); !ready && !manager.ready {
				n.log.Warn("the node is not ready yet", "reason", reason)
			}
		case <-readyChecks.C:
			if manager.update(n.Ready()); manager.ready {
				readyChecks.Stop()
			}
		case result := <-requests:
			result <- reload(source.Load)
		case <-source.Signals:
			_ = reload(source.Load) // logged, and reported as a warning
		case changed := <-source.changes:
			_ = reload(func() (config.Config, error) { return changed, nil })
		case <-ctx.Done():
			running = false
		case <-n.store.Failed():
			running, err = false, n.store.Err()
		}
	}
	if errors.Is(err, raftstore.ErrRestart) {
		n.log.Warn("restarting", "reason", err)
	} else {
		n.log.Info("stopping")
		manager.notify("STOPPING=1")
	}
	closing, cancel := context.WithTimeout(context.Background(), closeTimeout+n.drainDelay())
	defer cancel()
	err = errors.Join(err, n.Close(closing))
	n.log.Info("stopped")
	return err
}

// addProcessors raises GOMAXPROCS by one per event loop, unless the environment sets it. An event loop that returns from its poll
// needs an idle processor. Otherwise busy goroutines, such as those of a migration, could occupy every processor and delay the loop
// until one of them yields.
func addProcessors(loops int) (added bool) {
	if added = os.Getenv("GOMAXPROCS") == ""; added {
		runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) + loops)
	}
	return added
}

// ballastSize is the amount of garbage, in bytes, that may accumulate before a collection even when the live heap is small.
const ballastSize = 32 << 20

// newBallast allocates a heap ballast, which the caller must keep alive. The runtime collects garbage whenever the heap doubles, so
// a small heap would be collected many times per second during a migration, and each collection delays clients by several
// milliseconds.
//
// The ballast is never touched and uses no physical memory, but it counts toward a memory limit. newBallast therefore returns nil
// if the limit is low, and also if GOGC is set.
func newBallast() []byte {
	if os.Getenv("GOGC") != "" || min(debug.SetMemoryLimit(-1), memory.Available()) < 16*ballastSize {
		return nil
	}
	ballast := make([]byte, ballastSize)
	_ = unix.Madvise(ballast, unix.MADV_DONTNEED) // the runtime zeroes the whole block if it overlaps freed memory
	return ballast
}
