package cli

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	ucli "github.com/urfave/cli/v2"

	"codis/router/resp"
	"codis/router/resp/resptest"
)

var update = flag.Bool("update", false, "rewrite the recorded output")

// result holds a command's output and exit code.
type result struct {
	out, err string
	code     int
}

// run runs one command line in this process, as the main package does.
func run(tb testing.TB, stdin string, args ...string) result {
	tb.Helper()
	var out, errs bytes.Buffer
	app := &ucli.App{
		Name: "codis", Reader: strings.NewReader(stdin), Writer: &out, ErrWriter: &errs, Commands: Commands(),
		ExitErrHandler: func(*ucli.Context, error) {}, OnUsageError: OnUsageError,
	}
	code := Report(&errs, app.RunContext(tb.Context(), append([]string{"codis"}, args...)))
	return result{out: out.String(), err: errs.String(), code: code}
}

// present matches the current time in an overview. past matches ages based on the fake node's clock, which starts in 2023.
var (
	present = regexp.MustCompile(`"at": 1(7[1-9]|[89]\d)\d{10}`)
	past    = regexp.MustCompile(`\d{4}d ago`)
)

// TestScripts runs the scripts in testdata and compares the output with the recorded one. "$ codis ..." is a command line, a
// preceding "|" line is its standard input, "#" starts a comment, and "! " marks standard error.
func TestScripts(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no scripts: %v", err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			addr := startNode(t, "")
			t.Setenv("CODIS_ADDR", addr)
			t.Setenv("COLUMNS", "")
			script, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			got := strings.ReplaceAll(runScript(t, string(script)), addr, "NODE")
			got = past.ReplaceAllString(present.ReplaceAllString(got, `"at": NOW`), "long ago ")
			if *update {
				if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
					t.Fatal(err)
				}
				return
			}
			if got != string(script) {
				t.Errorf("%s: the output has changed (-update records it):\n%s", file, got)
			}
		})
	}
}

func runScript(t *testing.T, script string) string {
	var out strings.Builder
	stdin := ""
	for line := range strings.Lines(script) {
		line = strings.TrimRight(line, "\n")
		switch {
		case strings.HasPrefix(line, "#"):
			fmt.Fprintln(&out, line)
		case strings.HasPrefix(line, "| "):
			fmt.Fprintln(&out, line)
			stdin = line[2:] + "\n"
		case strings.HasPrefix(line, "$ codis"):
			fmt.Fprintf(&out, "%s\n", line)
			args := strings.Fields(strings.TrimPrefix(line, "$ codis"))
			for i := range args {
				args[i] = strings.ReplaceAll(args[i], `""`, "")
			}
			r := run(t, stdin, args...)
			stdin = ""
			for text := range strings.Lines(r.out) {
				fmt.Fprintf(&out, "  %s\n", strings.TrimRight(text, " \n"))
			}
			for text := range strings.Lines(r.err) {
				fmt.Fprintf(&out, "! %s\n", strings.TrimRight(text, "\n"))
			}
			if r.code != 0 {
				fmt.Fprintf(&out, "exit %d\n", r.code)
			}
		}
	}
	return out.String()
}

func TestJSONOutputIsValid(t *testing.T) {
	t.Setenv("CODIS_ADDR", startNode(t, ""))
	for _, line := range []string{
		"info", "slots", "slot a b", "nodes", "groups", "group add 1 h:7000 h:7001", "assign auto", "assign 0 1 1", "groups", "info",
		"config get", "config get nothing", "config set timeout 5m", "history", "export", "slots 9 3", "group add x",
	} {
		r := run(t, "", append(strings.Fields(line), "--json")...)
		text := r.out
		if r.code != 0 {
			text = r.err
		}
		if !json.Valid([]byte(text)) {
			t.Errorf("codis %s --json: no JSON: %q", line, text)
		}
	}
}

func TestAddrList(t *testing.T) {
	dead := fmt.Sprint("127.0.0.1:", resptest.FreePort(t))
	live := startNode(t, "")
	server := resptest.StartRedis(t).Addr
	tests := []struct {
		name, addr string
		code       int
		want       string
	}{
		{"the first is dead", dead + ", " + live, 0, ""},
		{"empty members", ",," + live, 0, ""},
		{"all are dead", dead + "," + dead, 1, "no node is reachable (" + dead},
		{"none", ",", 2, "--addr is empty"},
		{"a redis-server", server, 1, server + " does not support CODIS commands; it may be a Redis server"},
		{"a redis-server first", server + "," + live, 0, ""},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			r := run(t, "", "slots", "--addr", tt.addr)
			if r.code != tt.code || !strings.Contains(r.err, tt.want) {
				t.Errorf("got %d %q, want %d %q", r.code, r.err, tt.code, tt.want)
			}
		})
	}
}

func TestPassword(t *testing.T) {
	addr := startNode(t, "HUNTER1")
	tests := []struct {
		name, env string
		args      []string
		code      int
		want      string
	}{
		{"none", "", nil, 1, "CODIS_PASSWORD"},
		{"flag", "", []string{"--password", "HUNTER1"}, 0, ""},
		{"flag overrides the environment", "HUNTER9", []string{"--password=HUNTER1"}, 0, ""},
		{"environment", "HUNTER1", nil, 0, ""},
		{"hint for a wrong one", "HUNTER9", nil, 1, "--user admin"},
		{"wrong", "HUNTER9", nil, 1, "wrong user or password"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			t.Setenv("CODIS_PASSWORD", tt.env)
			for _, args := range [][]string{{"nodes"}, {"config", "set", "timeout", "1m"}} {
				r := run(t, "", append(append(args, "--addr", addr), tt.args...)...)
				if r.code != tt.code || !strings.Contains(r.err, tt.want) {
					t.Errorf("%v: got %d %q, want %d %q", args, r.code, r.err, tt.code, tt.want)
				}
				if strings.Contains(r.out+r.err, "HUNTER") {
					t.Errorf("the output leaks the password: %q %q", r.out, r.err)
				}
			}
		})
	}
}

// TestLostReplyWarnsOnlyForChanges checks that a change whose reply is lost is reported as possibly applied.
func TestLostReplyWarnsOnlyForChanges(t *testing.T) {
	addr := resptest.StartFake(t, "", func(cmd string) string {
		if strings.Contains(cmd, "CODIS.PEER") {
			return "+PONG\r\n"
		}
		return resptest.HangUp
	}).Addr
	r := run(t, "", "assign", "auto", "--addr", addr)
	if r.code != ExitFailed || !strings.Contains(r.err, "may have been applied") {
		t.Errorf("change: got %d %q", r.code, r.err)
	}
	r = run(t, "", "slots", "--addr", addr)
	if r.code != ExitFailed || strings.Contains(r.err, "may have been applied") {
		t.Errorf("read: got %d %q", r.code, r.err)
	}
}

// TestUnexpectedReplies checks that replies from another version or another program produce output or an error.
func TestUnexpectedReplies(t *testing.T) {
	for _, reply := range []string{"+OK\r\n", ":1\r\n", "*1\r\n:1\r\n", "*1\r\n*1\r\n:1\r\n", "*-1\r\n", "$2\r\n{x\r\n", "*1\r\n*2\r\n+servers\r\n+x\r\n"} {
		addr := resptest.StartFake(t, "", func(string) string { return reply + resptest.HangUp }).Addr
		for _, line := range []string{"info", "slots", "slot a", "nodes", "groups", "history", "config get", "export", "assign auto"} {
			r := run(t, "", append(strings.Fields(line), "--addr", addr)...)
			if r.code == 0 && r.out == "" {
				t.Errorf("%s with %q: neither output nor error", line, reply)
			}
		}
	}
}

// A forced promotion restarts the node just after its reply.
func TestFollowingSurvivesTheRestartOfItsNode(t *testing.T) {
	var polls atomic.Int64
	addr := resptest.StartFake(t, "", func(cmd string) string {
		text := `{"site":"west"}`
		if strings.Contains(cmd, "CODIS.SITES") {
			if text = `{"live":true,"sites":[{"name":"west","role":"primary"}]}`; polls.Add(1) == 1 {
				return resptest.HangUp
			}
		}
		return string(resp.AppendBulkString(nil, text))
	}).Addr
	if r := run(t, "", "site", "promote", "west", "--force", "--addr", addr); r.code != 0 || polls.Load() != 2 {
		t.Errorf("got %d %q after %d polls", r.code, r.err, polls.Load())
	}
}
