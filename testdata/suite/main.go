// Command suite runs the Redis 7.0 test suite through a node and counts the tests that pass. Each unit gets a new node with two
// Redis servers. SOURCE is the Redis source tree, from "apt-get source redis" or a release archive, and is not modified.
//
//	go run ./testdata/suite --source SOURCE [--codis bin/codis] [--timeout 3m] [unit/multi ...]
package main

import (
	"context"
	_ "embed"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"codis/admin/demo"
	"codis/testdata/lab"
)

// units lists the suite's units that can run against an external server.
const units = `unit/auth unit/bitfield unit/bitops unit/dump unit/expire unit/functions unit/geo unit/hyperloglog unit/info-command
unit/introspection unit/introspection-2 unit/keyspace unit/latency-monitor unit/lazyfree unit/limits unit/multi unit/networking unit/other
unit/pause unit/protocol unit/pubsub unit/querybuf unit/quit unit/scan unit/scripting unit/slowlog unit/sort unit/tracking
unit/type/hash unit/type/incr unit/type/list unit/type/list-2 unit/type/list-3 unit/type/set unit/type/stream unit/type/stream-cgroups
unit/type/string unit/type/zset unit/violations unit/wait`

//go:embed operator.tcl
var operator []byte

// suite holds the options of a run.
type suite struct {
	source, codis string
	timeout       time.Duration
}

func main() { lab.Main("suite", run) }

func run(ctx context.Context, args []string) error {
	var s suite
	f := flag.NewFlagSet("suite", flag.ContinueOnError)
	f.StringVar(&s.source, "source", "", "the source of Redis 7.0")
	f.StringVar(&s.codis, "codis", "bin/codis", "codis binary")
	f.DurationVar(&s.timeout, "timeout", 3*time.Minute, "how long one unit may take")
	if err := f.Parse(args); err != nil {
		return err
	}
	if s.source == "" {
		return errors.New("--source is missing: the source of Redis 7.0, as apt-get source redis gets it")
	}
	names := f.Args()
	if len(names) == 0 {
		names = strings.Fields(units)
	}
	passed, failed := 0, 0
	for _, name := range names {
		out, err := s.unit(ctx, name)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		ok, bad := lines(out, "ok"), lines(out, "err")
		passed, failed = passed+len(ok), failed+len(bad)
		fmt.Printf("%-28s %4d passed %3d failed\n", name, len(ok), len(bad))
		for _, line := range bad {
			fmt.Println("    " + line)
		}
		if !strings.Contains(out, "[1/1 done]") {
			fmt.Println("    did not finish: " + out[max(0, len(out)-300):])
		}
	}
	fmt.Printf("%d passed, %d failed\n", passed, failed)
	return nil
}

// unit runs one unit and returns its output.
func (s suite) unit(ctx context.Context, name string) (string, error) {
	l, err := lab.New("suite")
	if err != nil {
		return "", err
	}
	defer l.Close(false)
	var groups []demo.Group
	var servers []string
	for i := range 2 {
		r, err := l.StartRedis(ctx, lab.RedisSpec{Name: fmt.Sprint("redis ", i+1), Path: "redis-server", More: []string{"--enable-debug-command", "yes"}})
		if err != nil {
			return "", err
		}
		groups = append(groups, demo.Group{ID: i + 1, Servers: []string{r.Addr}})
		servers = append(servers, fmt.Sprint(r.Port))
	}
	n, err := l.StartNode(ctx, lab.NodeSpec{ID: "suite", Path: s.codis})
	if err != nil {
		return "", err
	}
	if err := lab.Form(ctx, []string{n.Addr}, groups); err != nil {
		return "", err
	}
	if err := s.prepare(l.Dir); err != nil {
		return "", err
	}
	own, err := lab.FreePort() // for communication between the suite's own processes
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "tclsh", "tests/test_helper.tcl", "--host", "127.0.0.1", "--port", fmt.Sprint(n.Port), "--durable",
		"--cluster-mode", "--ignore-encoding", "--ignore-digest", "--baseport", fmt.Sprint(own+32), "--single", name)
	cmd.Dir = l.Dir
	cmd.Env = append(os.Environ(), "SERVERS="+strings.Join(servers, " "))
	cmd.WaitDelay = time.Second
	out, err := cmd.CombinedOutput()
	if exit := new(exec.ExitError); errors.As(err, &exit) || ctx.Err() != nil {
		err = nil // the output reports failed tests and timeouts
	}
	return colours.ReplaceAllString(string(out), ""), err
}

var colours = regexp.MustCompile("\x1b\\[[0-9;]*m")

// prepare copies the suite, and patches it to send administrative commands directly to the servers.
func (s suite) prepare(dir string) error {
	tests := filepath.Join(dir, "tests")
	if err := os.CopyFS(tests, os.DirFS(filepath.Join(s.source, "tests"))); err != nil {
		return err
	}
	helper := filepath.Join(tests, "test_helper.tcl")
	text, err := os.ReadFile(helper)
	if err != nil {
		return err
	}
	const last = "source tests/support/util.tcl\n"
	if !strings.Contains(string(text), last) {
		return fmt.Errorf("%s is not that of Redis 7.0", helper)
	}
	text = []byte(strings.Replace(string(text), last, last+"source tests/operator.tcl\n", 1))
	return errors.Join(os.MkdirAll(filepath.Join(tests, "tmp"), 0o700), os.WriteFile(filepath.Join(tests, "operator.tcl"), operator, 0o600),
		os.WriteFile(helper, text, 0o600))
}

// lines returns the names of the tests with the given status.
func lines(out, status string) (found []string) {
	for line := range strings.Lines(out) {
		if rest, ok := strings.CutPrefix(line, "["+status+"]: "); ok {
			found = append(found, strings.TrimSpace(rest))
		}
	}
	return found
}
