// Package lab runs real Redis servers and Codis nodes for the cluster tests, the benchmarks and the chaos scenarios. It provides
// free ports, a temporary directory, and processes that do not outlive the caller.
package lab

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"codis/admin/demo/child"
	"codis/testdata/lab/launch"
	"codis/testdata/lab/ports"
)

const stopTimeout = 10 * time.Second

// Lab owns a temporary directory and the processes started in it.
type Lab struct {
	Dir   string
	group *child.Group
}

// New creates a Lab with a new temporary directory. The caller must call Close.
func New(name string) (*Lab, error) {
	dir, err := os.MkdirTemp("", "codis-"+name+"-")
	if err != nil {
		return nil, err
	}
	return &Lab{Dir: dir, group: child.NewGroup()}, nil
}

// Stop stops all processes. No more can be started afterwards.
func (l *Lab) Stop() {
	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
	defer cancel()
	l.group.Close(ctx)
}

// Close stops all processes, and removes the directory unless keep is true.
func (l *Lab) Close(keep bool) error {
	if l.Stop(); keep {
		return nil
	}
	return os.RemoveAll(l.Dir)
}

// LogPath returns the path of the log of the process with the given name.
func (l *Lab) LogPath(name string) string {
	return filepath.Join(l.Dir, strings.ReplaceAll(name, " ", "-")+".log")
}

// Launch starts a program and waits until it replies to PING on addr.
func (l *Lab) Launch(ctx context.Context, addr string, s child.Spec) (*child.Process, error) {
	p, err := l.Start(s)
	if err != nil {
		return nil, err
	}
	return p, launch.WaitUntil(ctx, p, func() error { return Ping(addr) })
}

// Start starts a program without waiting for it. Its output is appended to a log file in the Lab's directory.
func (l *Lab) Start(s child.Spec) (*child.Process, error) {
	s.Log = l.LogPath(s.Name)
	return l.group.Start(s)
}

// BuildCodis builds the binary from the module of the current directory.
func (l *Lab) BuildCodis(ctx context.Context) (path string, err error) {
	path = filepath.Join(l.Dir, "codis")
	if out, err := exec.CommandContext(ctx, "go", "build", "-o", path, "codis").CombinedOutput(); err != nil {
		return "", fmt.Errorf("build codis: %w: %s", err, out)
	}
	return path, nil
}

// WaitListening waits until a process accepts connections on addr.
func WaitListening(ctx context.Context, p *child.Process, addr string) error {
	return launch.WaitUntil(ctx, p, func() error {
		conn, err := net.Dial("tcp", addr)
		if err == nil {
			conn.Close()
		}
		return err
	})
}

// Ping checks that the RESP server at addr replies to PING.
func Ping(addr string) error {
	conn, err := net.DialTimeout("tcp", addr, time.Second)
	if err != nil {
		return err
	}
	defer conn.Close()
	return PingOn(conn)
}

// PingOn is like Ping, but uses an open connection.
func PingOn(conn net.Conn) error {
	if err := conn.SetDeadline(time.Now().Add(5 * time.Second)); err != nil {
		return err
	}
	if _, err := conn.Write([]byte("*1\r\n$4\r\nPING\r\n")); err != nil {
		return err
	}
	line, err := bufio.NewReaderSize(conn, 64).ReadString('\n')
	if err == nil && line != "+PONG\r\n" {
		err = fmt.Errorf("PING returned %q", line)
	}
	return err
}

// RaiseFileLimit raises the soft limit on open files to the hard limit, for this process and its children.
func RaiseFileLimit() error {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return fmt.Errorf("read the limit of open files: %w", err)
	}
	limit.Cur = limit.Max
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return fmt.Errorf("raise the limit of open files: %w", err)
	}
	return nil
}

// FreePort reserves a loopback port until this process exits.
func FreePort() (int, error) { return FreeRange(1) }

// FreeRange is like FreePort, but returns the first of n consecutive ports.
func FreeRange(n int) (int, error) {
	port, _, err := ports.Reserve(ports.Consecutive(n)...)
	return port, err
}

// Address returns the loopback address with the given port.
func Address(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }
