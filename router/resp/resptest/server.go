// Package resptest provides test fixtures: real redis-server processes on free loopback ports, scripted fake servers and a
// goroutine leak check. Only tests import it.
package resptest

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"codis/admin/demo/child"
	"codis/router/resp"
	"codis/testdata/lab/launch"
	"codis/testdata/lab/ports"
)

// WithFile, as an argument of StartRedis, gives the server an initially empty config file for CONFIG REWRITE. The other arguments
// override the file.
const WithFile = "with-file"

// Server is a redis-server process that a test has started. Kill is idempotent, and also waits for the server's forked children.
type Server struct{ launch.Redis }

// StartRedis starts a redis-server and waits until it responds. args are appended to its command line, for example "--requirepass",
// "x". By default, persistence is off and a full sync starts immediately, without Redis 7's five-second delay. The server is killed
// when the test ends.
func StartRedis(tb testing.TB, args ...string) *Server {
	tb.Helper()
	return startAt(tb, serverPath(tb), ServerVersion(tb).known(args))
}

func serverPath(tb testing.TB) string {
	tb.Helper()
	path, err := exec.LookPath("redis-server")
	if err != nil {
		tb.Fatalf("redis-server is not on the PATH; run `make deps` and add bin/tools to the PATH: %v", err)
	}
	return path
}

// startAt starts the server executable at path.
func startAt(tb testing.TB, path string, args []string) *Server {
	tb.Helper()
	dir, group := tb.TempDir(), child.NewGroup()
	spec := child.Spec{Name: "redis-server", Path: path, Log: filepath.Join(tb.TempDir(), "log"), AwaitForks: true}
	spec.Args = slices.DeleteFunc(append([]string{"--pidfile", filepath.Join(dir, "redis.pid")}, args...), func(arg string) bool { return arg == WithFile })
	var s *Server
	tb.Cleanup(func() {
		if s != nil && s.Process != nil {
			s.Kill()
		}
		group.Close(context.Background())
	})
	for tries := 1; ; tries++ { // another process may take the port first
		s = &Server{*launch.NewRedis(group, spec, dir, FreePort(tb))}
		if slices.Contains(args, WithFile) {
			if err := s.CreateConf(); err != nil {
				tb.Fatal(err)
			}
		}
		err := s.Start(context.Background())
		if err == nil {
			return s
		}
		if tries == 5 || !strings.Contains(err.Error(), "Address already in use") {
			tb.Fatalf("start redis-server: %v", err)
		}
	}
}

// Restart kills the process if it is running and starts a new one with the same port, directory and arguments.
func (s *Server) Restart(tb testing.TB) {
	tb.Helper()
	s.Kill()
	if err := s.Start(context.Background()); err != nil {
		tb.Fatalf("restart redis-server on %s: %v", s.Addr, err)
	}
}

// RestartWith is like Restart with extra arguments, which later restarts keep.
func (s *Server) RestartWith(tb testing.TB, args ...string) {
	tb.Helper()
	s.Spec.Args = append(s.Spec.Args, args...)
	s.Restart(tb)
}

// Pause stops the process with SIGSTOP. Its port still accepts connections but nothing replies.
func (s *Server) Pause(tb testing.TB) {
	tb.Helper()
	Freeze(tb, s.PID())
}

// Freeze sends SIGSTOP to a process, and waits until all of its threads have stopped. On a busy machine they could otherwise still serve
// a request.
func Freeze(tb testing.TB, pid int) {
	tb.Helper()
	if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
		tb.Fatalf("stop process %d: %v", pid, err)
	}
	WaitFor(tb, "the process to stop", func() bool {
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid)) // none on systems other than Linux
		return !slices.ContainsFunc(threads, func(path string) bool {
			stat, err := os.ReadFile(path)
			return err == nil && !strings.Contains(string(stat), ") T ") && !strings.Contains(string(stat), ") Z ")
		})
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
	replica.WaitLinked(tb)
	return replica
}

// WaitLinked waits until a replica's link to its master is up.
func (s *Server) WaitLinked(tb testing.TB) {
	tb.Helper()
	c := s.Client(tb)
	defer c.Close()
	WaitFor(tb, "the replica's link", func() bool {
		r, err := c.Do(context.Background(), "INFO", "replication")
		return err == nil && resp.ParseInfo(r.Text())["master_link_status"] == "up"
	})
}

// Do sends one command on a new connection and returns the reply as text. An error is fatal to the test.
func (s *Server) Do(tb testing.TB, args ...string) string {
	tb.Helper()
	c := s.Client(tb)
	defer c.Close()
	return Do(tb, c, args...).Text()
}

// Want is like Do, but reports an error unless the reply is want.
func (s *Server) Want(tb testing.TB, want string, args ...string) {
	tb.Helper()
	if got := s.Do(tb, args...); got != want {
		tb.Errorf("%q on %s: got %q, want %q", args, s.Addr, got, want)
	}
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
	return Connect(tb, resp.ClientOptions{Addr: s.Addr, Password: s.Password(), Timeout: launch.Timeout})
}

func (s *Server) signal(tb testing.TB, sig syscall.Signal) {
	tb.Helper()
	if err := s.Signal(sig); err != nil {
		tb.Fatalf("signal %v to redis-server on %s: %v", sig, s.Addr, err)
	}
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
