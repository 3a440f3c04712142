package browser_test

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"unicode"
	"unicode/utf8"

	"github.com/chromedp/chromedp"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/router/acl"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// hostileNames returns names that mean something to a shell, a terminal, redis.conf, the CLI or a browser. If a shell
// interprets one, it only creates a file in its working directory.
func hostileNames(random *rand.Rand, n int) []string {
	names := []string{"it's!ok", "KEYS", "FORCE", "o'b $(>x) `>y`", "a  b\" ; >x", "\x1b]0;title\a\u009b2J\u202e", "k<img/src=x>"}
	pieces := []string{"'", `"`, "!", "!!", "$(>x)", "`>y`", ";", " ", "  ", "#", "*", "?", "[", "~", "&", "=", "--", "é", " BY ", " PREFIX ", "<img/src=x>", `\`}
	for len(names) < n {
		name := "k"
		for range 2 + random.IntN(5) {
			name += pieces[random.IntN(len(pieces))]
		}
		for range random.IntN(2) * 8 {
			name += string([]byte{byte(random.IntN(256))})
		}
		names = append(names, name)
	}
	return names
}

// outputs checks each place where user-supplied text is shown.
type outputs struct {
	*testing.T
	node string
	// spare is a server outside the cluster, used to parse text that is meant for Redis.
	spare *resptest.Server
}

// terminal runs the CLI on a narrow screen, and returns its output, which must be printable.
func (o outputs) terminal(args ...string) string {
	o.Helper()
	cmd := exec.CommandContext(o.Context(), nodetest.Binary(o), args...)
	cmd.Env = []string{"CODIS_ADDR=" + o.node, "COLUMNS=60"}
	if slices.Contains(args, "requests") {
		cmd.Env = cmd.Env[:1]
	}
	out, err := cmd.CombinedOutput()
	if err != nil && !errors.As(err, new(*exec.ExitError)) {
		o.Fatal(err)
	}
	if !utf8.Valid(out) || strings.ContainsFunc(string(out), func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }) {
		o.Errorf("codis %q prints %q", args, out)
	}
	return string(out)
}

// shell pastes a line into an interactive bash without programs, and returns the arguments that codis would get.
func (o outputs) shell(line string) []string {
	o.Helper()
	dir := o.TempDir()
	cmd := exec.CommandContext(o.Context(), "bash", "--norc", "--noediting", "-i")
	cmd.Dir, cmd.Env = dir, []string{"PATH=" + dir, "HOME=" + dir, "HISTFILE=", "LC_ALL=C.UTF-8"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // otherwise bash would take over the test's terminal
	cmd.Stdin = strings.NewReader("codis() { printf '%s\\0' \"$@\"; }\n" + line + "\n")
	out, err := cmd.Output()
	if files, _ := os.ReadDir(dir); err != nil || len(files) > 0 {
		o.Errorf("bash interprets %s: it created %v, error %v", line, files, err)
	}
	return strings.Split(strings.TrimSuffix(string(out), "\x00"), "\x00")
}

// redisCLI checks that redis-cli parses a line as args, and that it is harmless in a shell.
func (o outputs) redisCLI(line string, args []string) {
	o.Helper()
	cmd := exec.CommandContext(o.Context(), "redis-cli", "-h", "127.0.0.1", "-p", fmt.Sprint(o.spare.Port))
	cmd.Stdin = strings.NewReader("DEL parsed\nRPUSH parsed " + line + "\n")
	nodetest.Must(o, cmd.Run())
	if got := nodetest.Do(o, o.spare.Addr, "LRANGE", "parsed", "0", "-1").Array; !slices.EqualFunc(got, args, func(r resp.Reply, arg string) bool { return r.Text() == arg }) {
		o.Errorf("redis-cli does not parse %s as %q", line, args)
	}
	if got := o.shell("codis " + line); len(got) != len(args) {
		o.Errorf("bash parses %s as %q", line, got)
	}
}

// config checks that the script users that a server saves with CONFIG REWRITE can be loaded by the spare server.
func (o outputs) config(server *resptest.Server) {
	o.Helper()
	server.Do(o, "CONFIG", "REWRITE")
	saved, err := os.ReadFile(filepath.Join(server.Dir, "redis.conf"))
	users := regexp.MustCompile("(?m)^user "+acl.ScriptUserPrefix+".*\n").FindAllString(string(saved), -1)
	if err = errors.Join(err, os.WriteFile(filepath.Join(o.spare.Dir, "redis.conf"), []byte(strings.Join(users, "")), 0o600)); err != nil || users == nil {
		o.Fatalf("%d users, error %v", len(users), err)
	}
	o.spare.Restart(o)
}

func TestUserTextStaysText(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	server := resptest.StartRedis(t, resptest.WithFile)
	c := nodetest.NewCluster(t, 1, []string{server.Addr})
	addr := c.Addr(0)
	o := outputs{t, addr, resptest.StartRedis(t, resptest.WithFile)}
	nodetest.Do(t, addr, "CODIS.GROUP", "ADD", "2", resptest.StartRedis(t).Addr)
	nodetest.Do(t, addr, "CODIS.CONFIG", "SET", "colocate", "suggest", "script-keys", "deny", "slowlog-log-slower-than", "1us")
	p := openPage(t, c.HTTP(0))
	p.allowFailedRequests(true) // reloading aborts requests
	suggested := 0
	for _, name := range hostileNames(rand.New(rand.NewPCG(33, 4)), 12) {
		t.Logf("name %q", name)
		nodetest.Do(t, addr, "CODIS.COLOCATE", "FORGET")
		nodetest.Do(t, addr, "MSETNX", name+":a", "1", name+":b", "2")
		nodetest.Do(t, addr, "EVAL", "return redis.call('get', KEYS[1]:sub(1))", "1", name) // a proven call would need no user
		o.config(server)

		// The cluster may reject these names, but must quote them safely in the error and in later output.
		arg := strings.NewReplacer("\x00", "", " ", "").Replace(name)
		o.terminal("user", "set", "--", arg, "on", ">x", "+@all", "~"+arg, "&"+arg)
		o.terminal("user", "set", "app", "--", "on", ">x", "+@all", "resetkeys", "~"+arg, "&"+arg)
		o.terminal("colocate", "add", "--dry-run", "--prefix", arg, "--", arg)
		c.As(0, "app", "x", "EVAL", "return redis.call('get', KEYS[1]:sub(1))", "1", arg)
		o.config(server)
		client := nodetest.Connect(t, resp.ClientOptions{Addr: addr})
		if _, err := client.Pipeline(t.Context(), []string{"CLIENT", "SETNAME", arg}, []string{"CODIS.BACKUP", "DONE", name}, []string{"SORT", "{l}", "BY", "{l}*"}); err != nil {
			t.Fatal(err)
		}
		for _, line := range []string{"users", "users --json", "history", "bigkeys", "bigkeys --json", "export"} {
			o.terminal(strings.Fields(line)...)
		}
		nodetest.WantText(t, o.terminal("requests"), "SORT {l} BY {l}*")

		var list []admin.Suggestion
		if err := json.Unmarshal([]byte(o.terminal("colocate", "suggest", "--json")), &list); err != nil || len(list) != 1 {
			t.Fatalf("suggestions %+v, error %v", list, err)
		}
		args := *cmp.Or(list[0].Arguments, new([]string))
		if len(args) != 5 || args[3] != "PREFIX" { // the name has no prefix that a rule can use
			continue
		}
		suggested++
		nodetest.WaitText(t, addr, "CODIS.INFO", string(list[0].Command))
		o.redisCLI(string(list[0].Command), args)
		for _, line := range []string{"colocate suggest", "info", "rebalance", "rebalance --dry-run"} {
			out := o.terminal(strings.Fields(line)...)
			command := regexp.MustCompile("codis colocate add .*").FindString(out)
			if got := o.shell(command); !strings.HasPrefix(name+":", args[4]) || !slices.Equal(got, []string{"colocate", "add", args[2], "--prefix", args[4]}) {
				t.Errorf("codis %s: bash gets %q instead of %q from %s", line, got, args, out)
			}
		}
		p.run("reload", chromedp.Reload())
		for _, view := range []string{"slots", "overview"} {
			p.visit(view)
			const shown = `[...document.querySelectorAll(".command code")].find((el) => el.textContent.includes("COLOCATE"))`
			p.wait("the command", shown)
			o.redisCLI(eval[string](p, shown+".textContent"), args)
		}
	}
	for _, view := range []string{"overview", "requests", "clients", "history", "users"} {
		p.visit(view)
		if view != "overview" && view != "requests" {
			p.see("<img/src=x>")
		}
		if n := eval[int](p, `document.querySelectorAll("main img").length`); n > 0 {
			t.Errorf("names became %d elements in the view %s", n, view)
		}
	}
	if suggested < 10 {
		t.Errorf("only %d names led to a rule", suggested)
	}
}
