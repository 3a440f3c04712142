// Package child runs child processes and stops them by PID, in reverse order. On Linux the kernel also kills them if this process
// dies.
package child

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"sync"
)

// ErrClosed is returned by Start after Close.
var ErrClosed = errors.New("the group of child processes is closed")

// Spec describes a process to start.
type Spec struct {
	// Name identifies the process in messages, for example "node n1".
	Name string
	// Path is the program. A name without a slash is looked up in PATH.
	Path string
	Args []string
	// Dir is the working directory. If empty, it is inherited.
	Dir string
	// Env is the environment, as KEY=value. If nil, it is inherited.
	Env []string
	// Log is the file to which standard output and standard error are appended.
	Log string
	// AwaitForks makes the process count as running until the children that it has forked have exited too.
	AwaitForks bool
	// OnEnd, if set, is called on one of the Group's goroutines after the process exits. Close waits for it.
	OnEnd func(*Process)
}

// Group owns child processes and the OS thread that starts them.
type Group struct {
	requests chan startRequest
	closed   chan struct{}
	wg       sync.WaitGroup

	mu        sync.Mutex
	processes []*Process // in start order
	closing   bool
}

type startRequest struct {
	cmd   *exec.Cmd
	reply chan error
}

// NewGroup returns an empty Group. The caller must close it.
func NewGroup() *Group {
	g := &Group{requests: make(chan startRequest), closed: make(chan struct{})}
	g.wg.Add(1)
	go g.starter()
	return g
}

// starter starts all children from one thread that lives as long as the Group. The kernel sends the parent-death signal when the
// forking thread exits, not the process, and the Go runtime may terminate other threads at any time.
func (g *Group) starter() {
	defer g.wg.Done()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	for {
		select {
		case r := <-g.requests:
			r.reply <- r.cmd.Start()
		case <-g.closed:
			return
		}
	}
}

// Start starts a process without waiting for it to exit.
func (g *Group) Start(s Spec) (*Process, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closing {
		return nil, fmt.Errorf("start %s: %w", s.Name, ErrClosed)
	}
	log, err := os.OpenFile(s.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", s.Name, err)
	}
	cmd := exec.Command(s.Path, s.Args...)
	cmd.Dir, cmd.Env = s.Dir, s.Env
	if cmd.Stdout = log; s.AwaitForks {
		cmd.Stdout = io.MultiWriter(log) // not a file, so exec copies from a pipe, and Wait waits for all of its writers
	}
	cmd.Stderr = cmd.Stdout
	cmd.SysProcAttr = attributes()
	reply := make(chan error, 1)
	g.requests <- startRequest{cmd: cmd, reply: reply}
	if err := <-reply; err != nil {
		log.Close()
		return nil, fmt.Errorf("start %s: %w", s.Name, err)
	}
	p := &Process{name: s.Name, log: s.Log, cmd: cmd, done: make(chan struct{})}
	g.processes = append(g.processes, p)
	g.wg.Add(1)
	go func() {
		defer g.wg.Done()
		p.wait()
		log.Close()
		if s.OnEnd != nil {
			s.OnEnd(p)
		}
	}()
	return p, nil
}

// Close stops the remaining processes in reverse order and waits for them. Once ctx is done, it kills them instead. It is
// idempotent.
func (g *Group) Close(ctx context.Context) {
	g.mu.Lock()
	first := !g.closing
	g.closing = true
	processes := g.processes
	g.mu.Unlock()
	for i := len(processes) - 1; i >= 0; i-- {
		processes[i].Stop(ctx)
	}
	if first {
		close(g.closed)
	}
	g.wg.Wait()
}
