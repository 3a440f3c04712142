// Package resptest provides test fixtures: real redis-server processes on free loopback ports, scripted fake servers and a
// goroutine leak check. Only tests import it.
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
	"codis/testdata/lab/ports"
)

// WithFile, as an argument of StartRedis, gives the server an initially empty config file for CONFIG REWRITE. The other arguments
// override the file.
const WithFile = "with-file"

// startTimeout is generous because the tests of several packages share a machine.
const startTimeout = 20 * time.Second

// Server is a redis-server process that a test has started.
type Server struct {
	// Addr is "127.0.0.1:Port".
	Addr string
	Port int
	// Cmd is the running process. Restart replaces it.
	Cmd *exec.Cmd
	// Dir is the server's working directory, which survives a Restart.
	Dir string

	path   string
	file   []string // the config file argument, if any
	args   []string
	exited chan struct{} // closed when Cmd has been waited for
	output *bytes.Buffer // safe to read only after exited is closed
}

// StartRedis starts a redis-server and waits until it responds. args are appended to its command line, for example "--requirepass",
// "x". By default, persistence is off and a full sync starts immediately, without Redis 7's five-second delay. The server is killed
// when the test ends.
func StartRedis(tb testing.TB, args ...string) *Server {
	tb.Helper()
	path, err := exec.LookPath("redis-server")
	if err != nil {
		tb.Fatalf("redis-server is not on the PATH; run `make deps` and add bin/tools to the PATH: %v", err)
	}
	return startAt(tb, path, ServerVersion(tb).known(args))
}

// startAt starts the server executable at path.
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

// takeFile creates the configuration file if the arguments include WithFile.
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

// Kill sends SIGKILL and waits for the process to exit. It is idempotent.
func (s *Server) Kill() {
	if s.Cmd == nil {
		return
	}
	s.Cmd.Process.Kill()
	<-s.exited
}

// Restart kills the process if it is running and starts a new one with the same port, directory and arguments.
func (s *Server) Restart(tb testing.TB) {
	tb.Helper()
	s.Kill()
	if err := s.start(); err != nil {
		tb.Fatalf("restart redis-server on %s: %v", s.Addr, err)
	}
}

// RestartWith is like Restart with extra arguments, which later restarts keep.
func (s *Server) RestartWith(tb testing.TB, args ...string) {
	tb.Helper()
	s.args = append(slices.Clone(s.args), args...)
	s.Restart(tb)
}

// Pause stops the process with SIGSTOP. Its port still accepts connections but nothing replies.
func (s *Server) Pause(tb testing.TB) {
	tb.Helper()
	s.signal(tb, syscall.SIGSTOP)
	if runtime.GOOS != "linux" { // no /proc to check
		return
	}
	// On a busy machine it could otherwise serve a request before the signal arrives.
	WaitFor(tb, "the paused redis-server to stand still", func() bool {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", s.Cmd.Process.Pid))
		return err != nil || strings.Contains(string(stat), ") T ")
	})
}

// CutOff pauses the process and fills its listen backlog, so that dials time out as if the host were down.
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

// Continue undoes Pause.
func (s *Server) Continue(tb testing.TB) { s.signal(tb, syscall.SIGCONT) }

// StartReplica starts a replica of s and waits until it has synchronized.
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

// Do sends one command on a new connection and returns the reply as text. An error is fatal to the test.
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

// Setting returns a setting's value from CONFIG GET.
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

// Client connects to the server, using the "--requirepass" argument if there was one. The connection is closed when the test ends.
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

// start launches the process and waits until it answers PING. It leaves no process behind on error.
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
	go func() { // Kill waits for this goroutine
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
		case <-time.After(10 * time.Millisecond): // there is no readiness notification
		}
		if time.Now().After(deadline) {
			s.Kill()
			return fmt.Errorf("no answer within %v: %w: %s", startTimeout, err, s.output)
		}
	}
}

// ping checks that this process answers, rather than another one that took the port.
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

// FreePort reserves a loopback port, and that port plus each offset, until the test ends.
func FreePort(tb testing.TB, offsets ...int) int {
	tb.Helper()
	port, release, err := ports.Reserve(offsets...)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(release)
	return port
}
