package child

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
)

// Process is a child started by a Group.
type Process struct {
	name string
	log  string
	cmd  *exec.Cmd
	done chan struct{}
	err  error // valid once done is closed
}

func (p *Process) wait() {
	p.err = p.cmd.Wait()
	close(p.done)
}

// Name returns the name in the Spec.
func (p *Process) Name() string { return p.name }

// PID returns the process ID.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// Done returns a channel that is closed when the process has exited.
func (p *Process) Done() <-chan struct{} { return p.done }

// Signal sends a signal. It returns an error if the process has exited.
func (p *Process) Signal(sig os.Signal) error { return p.cmd.Process.Signal(sig) }

// Stop sends SIGTERM and waits for the process to exit. It kills the process if ctx is done first.
func (p *Process) Stop(ctx context.Context) {
	// An error means that the process has already exited.
	_ = p.cmd.Process.Signal(syscall.SIGTERM)
	select {
	case <-p.done:
	case <-ctx.Done():
		p.Kill()
	}
}

// Kill sends SIGKILL and waits for the process to exit.
func (p *Process) Kill() {
	_ = p.cmd.Process.Kill()
	<-p.done
}

// Death describes how the process exited and quotes the end of its log. Call it only after Done is closed.
func (p *Process) Death() string {
	how := "exit status 0"
	if p.err != nil {
		how = p.err.Error()
	}
	return fmt.Sprintf("%s (process %d) exited: %s; last lines of %s:\n%s", p.name, p.PID(), how, p.log, tail(p.log))
}

// tail returns the last lines of a log, indented.
func tail(path string) string {
	const lines, maxBytes = 6, 4096
	text, err := os.ReadFile(path)
	if err != nil {
		return "    " + err.Error()
	}
	text = text[max(0, len(text)-maxBytes):]
	all := strings.Split(strings.TrimSpace(string(text)), "\n")
	return "    " + strings.Join(all[max(0, len(all)-lines):], "\n    ")
}
