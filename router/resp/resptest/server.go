// Package resptest gives tests what they need of the outside: real
// redis-server processes on free ports of 127.0.0.1, and a check that no
// goroutine of this module outlives a test. It is imported by the tests of
// every package and by nothing else.
package resptest

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"codis/router/resp"
)

// WithFile among the arguments of StartRedis gives the server a configuration file, at
// first an empty one, which CONFIG REWRITE writes. The other arguments overrule it.
const WithFile = "with-file"

// startTimeout is generous: tests of several packages share a machine.
const startTimeout = 20 * time.Second

// Server is a redis-server process that a test has started.
type Server struct {
	// Addr is 127.0.0.1 and Port.
	Addr string
	Port int
	// Cmd is the running process; Restart puts another one in its place.
	Cmd *exec.Cmd
	// Dir is the server's working directory, kept over a Restart.
	Dir string

	path   string
	file   []string // the configuration file, or none
	args   []string
	exited chan struct{} // closed when Cmd has been waited for
	output *bytes.Buffer // not to be read before exited is closed
}

// StartRedis starts a redis-server and waits until it answers. args are added
// to its command line, for example "--requirepass", "x"; nothing is persisted
// unless they say so, and a full copy for a replica starts at once (from Redis 7 on a
// master would wait 5 s for more replicas). The server is killed when the test ends.
func StartRedis(tb testing.TB, args ...string) *Server {
	tb.Helper()
	path, err := exec.LookPath("redis-server")
	if err != nil {
		tb.Fatalf("redis-server is not on the PATH; run `make deps` and add bin/tools to the PATH: %v", err)
	}
	return startAt(tb, path, ServerVersion(tb).known(args))
}

// startAt starts the redis-server in the file path.
func startAt(tb testing.TB, path string, args []string) *Server {
	tb.Helper()
	var err error
	s := &Server{Dir: tb.TempDir(), path: path, args: args}
	s.takeFile(tb)
	tb.Cleanup(s.Kill)
	for range 5 { // another process may take the port first
		s.Port = FreePort(tb)
		s.Addr = net.JoinHostPort("127.0.0.1", strconv.Itoa(s.Port))
		if err = s.start(); err == nil {
			return s
		}
		if !strings.Contains(err.Error(), "Address already in use") {
			break
		}
	}
	tb.Fatalf("start redis-server: %v", err)
	return nil
}

// takeFile makes the file that WithFile asks for.
func (s *Server) takeFile(tb testing.TB) {
	tb.Helper()
	at := slices.Index(s.args, WithFile)
	if at < 0 {
		return
	}
	s.args = slices.Delete(slices.Clone(s.args), at, at+1)
	s.file = []string{filepath.Join(s.Dir, "redis.conf")}
	if err := os.WriteFile(s.file[0], nil, 0o600); err != nil {
		tb.Fatal(err)
	}
}

// Kill ends the process with SIGKILL and waits for it. It may be called again.
func (s *Server) Kill() {
	if s.Cmd == nil {
		return
	}
	s.Cmd.Process.Kill()
	<-s.exited
}

// Restart kills the process if it runs and starts another one with the same
// port, directory and arguments.
func (s *Server) Restart(tb testing.TB) {
	tb.Helper()
	s.Kill()
	if err := s.start(); err != nil {
		tb.Fatalf("restart redis-server on %s: %v", s.Addr, err)
	}
}

// RestartWith is Restart with more arguments, which stay for the next one.
func (s *Server) RestartWith(tb testing.TB, args ...string) {
	tb.Helper()
	s.args = append(slices.Clone(s.args), args...)
	s.Restart(tb)
}

// Pause stops the process with SIGSTOP: its port accepts, nothing answers.
func (s *Server) Pause(tb testing.TB) {
	tb.Helper()
	s.signal(tb, syscall.SIGSTOP)
	if runtime.GOOS != "linux" { // elsewhere nothing tells
		return
	}
	// On a busy machine it may answer a request before the signal reaches it.
	WaitFor(tb, "the paused redis-server to stand still", func() bool {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", s.Cmd.Process.Pid))
		return err != nil || strings.Contains(string(stat), ") T ")
	})
}

// CutOff pauses the process and fills the queue of its port, so that nobody gets a connection: as if its host was gone.
func (s *Server) CutOff(tb testing.TB) {
	tb.Helper()
	s.Pause(tb)
	for {
		conn, err := net.DialTimeout("tcp", s.Addr, 200*time.Millisecond)
		if err != nil {
			return
		}
		tb.Cleanup(func() { conn.Close() })
	}
}

// Continue ends a Pause.
func (s *Server) Continue(tb testing.TB) { s.signal(tb, syscall.SIGCONT) }

// StartReplica is StartRedis for a replica of this server. It returns when the replica is in step.
func (s *Server) StartReplica(tb testing.TB, args ...string) *Server {
	tb.Helper()
	replica := StartRedis(tb, args...)
	replica.Do(tb, "REPLICAOF", "127.0.0.1", strconv.Itoa(s.Port))
	c := replica.Client(tb)
	WaitFor(tb, "the replica's link", func() bool {
		r, err := c.Do(context.Background(), "INFO", "replication")
		return err == nil && resp.ParseInfo(r.Text())["master_link_status"] == "up"
	})
	return replica
}

// Do sends one command on a connection of its own, and returns the reply as text. An error ends the test.
func (s *Server) Do(tb testing.TB, args ...string) string {
	tb.Helper()
	c := s.Client(tb)
	defer c.Close()
	r, err := c.Do(context.Background(), args...)
	if err != nil {
		tb.Fatal(err)
	}
	return r.Text()
}

// Setting returns what CONFIG GET says of a setting.
func (s *Server) Setting(tb testing.TB, name string) string {
	tb.Helper()
	c := s.Client(tb)
	defer c.Close()
	r, err := c.Do(context.Background(), "CONFIG", "GET", name)
	if err != nil || len(r.Array) != 2 {
		tb.Fatalf("CONFIG GET %s: %q, %v", name, r.Strings(), err)
	}
	return r.Array[1].Text()
}

// Client connects to the server, with the password that StartRedis was given
// by "--requirepass", and closes the connection when the test ends.
func (s *Server) Client(tb testing.TB) *resp.Client {
	tb.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	c, err := resp.Dial(ctx, resp.ClientOptions{Addr: s.Addr, Password: s.password(), Timeout: startTimeout})
	if err != nil {
		tb.Fatalf("connect to redis-server: %v", err)
	}
	tb.Cleanup(func() { c.Close() })
	return c
}

func (s *Server) password() string {
	if i := slices.Index(s.args, "--requirepass"); i >= 0 && i+1 < len(s.args) {
		return s.args[i+1]
	}
	return ""
}

func (s *Server) signal(tb testing.TB, sig syscall.Signal) {
	tb.Helper()
	if err := s.Cmd.Process.Signal(sig); err != nil {
		tb.Fatalf("signal %v to redis-server on %s: %v", sig, s.Addr, err)
	}
}

// start runs the process until it answers PING; on an error none is left.
func (s *Server) start() error {
	args := append(slices.Clone(s.file), "--port", strconv.Itoa(s.Port), "--bind", "127.0.0.1", "--dir", s.Dir,
		"--save", "", "--repl-diskless-sync-delay", "0", "--appendonly", "no", "--pidfile", filepath.Join(s.Dir, "redis.pid"))
	cmd := exec.Command(s.path, append(args, s.args...)...)
	output := new(bytes.Buffer)
	cmd.Stdout, cmd.Stderr = output, output
	cmd.SysProcAttr = dieWithParent()
	if err := cmd.Start(); err != nil {
		return err
	}
	exited := make(chan struct{})
	s.Cmd, s.exited, s.output = cmd, exited, output
	go func() { // ends with the process, which Kill ends and waits for
		cmd.Wait()
		close(exited)
	}()
	return s.waitReady()
}

func (s *Server) waitReady() error {
	deadline := time.Now().Add(startTimeout)
	for {
		err := s.ping()
		if err == nil {
			return nil
		}
		select {
		case <-s.exited:
			return fmt.Errorf("it exited: %s", s.output)
		case <-time.After(10 * time.Millisecond): // a server does not notify when it is ready
		}
		if time.Now().After(deadline) {
			s.Kill()
			return fmt.Errorf("no answer within %v: %w: %s", startTimeout, err, s.output)
		}
	}
}

// ping asks this process, and not another one that has taken the port.
func (s *Server) ping() error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	c, err := resp.Dial(ctx, resp.ClientOptions{Addr: s.Addr, Password: s.password()})
	if err != nil {
		return err
	}
	defer c.Close()
	if _, err = c.Do(ctx, "PING"); err != nil {
		return err
	}
	info, err := c.Do(ctx, "INFO", "server")
	if err != nil {
		return err
	}
	if pid := resp.ParseInfo(info.Text())["process_id"]; pid != strconv.Itoa(s.Cmd.Process.Pid) {
		return fmt.Errorf("another redis-server, process %s, has the port", pid)
	}
	return nil
}

// FreePort is a TCP port of 127.0.0.1 that was free a moment ago.
func FreePort(tb testing.TB) int {
	tb.Helper()
	port, err := TryPort("127.0.0.1:0")
	if err != nil {
		tb.Fatalf("find a free port: %v", err)
	}
	return port
}

// TryPort listens at an address for a moment, and returns the port. No process may be
// started meanwhile: it would keep a copy of the listener until it runs its own program, and
// the port would be taken.
func TryPort(addr string) (port int, err error) {
	if runtime.GOOS == "linux" { // elsewhere net.Listen may take the lock itself
		syscall.ForkLock.RLock()
		defer syscall.ForkLock.RUnlock()
	}
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return 0, err
	}
	defer l.Close()
	return l.Addr().(*net.TCPAddr).Port, nil
}
