package remedies_test

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"codis/admin"
	"codis/admin/cli"
	"codis/admin/internal/warning"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp"
)

// operator writes keys through one node, follows the remedies that the node prints, and checks that the keys survive.
type operator struct {
	t    *testing.T
	addr string
	keys []string
	// formerMaster is a failed server that the remedy abandons. It remains a problem, but only as a replica.
	formerMaster string
	// works, if not nil, sends the traffic that must succeed after the remedy.
	works func() error
}

// admin runs an admin command whose arguments have no spaces.
func (o *operator) admin(format string, args ...any) resp.Reply {
	o.t.Helper()
	return nodetest.Do(o.t, o.addr, strings.Fields(fmt.Sprintf(format, args...))...)
}

// write stores keys whose values are their names.
func (o *operator) write(keys ...string) {
	o.t.Helper()
	args := []string{"MSET"}
	for _, key := range keys {
		args = append(args, key, key)
	}
	nodetest.WaitResult(o.t, o.addr, "OK", args...)
	o.keys = append(o.keys, keys...)
}

func (o *operator) fill() *operator {
	o.t.Helper()
	keys := make([]string, 200)
	for i := range keys {
		keys[i] = fmt.Sprint("key:", i)
	}
	o.write(keys...)
	return o
}

func overviewOf(t *testing.T, addr string, args ...string) (v admin.Overview, err error) {
	reply, err := nodetest.Try(t, addr, append([]string{"CODIS.JSON", "CODIS.INFO"}, args...)...)
	if err == nil {
		err = json.Unmarshal(reply.Str, &v)
	}
	return v, err
}

// await returns the warnings with a code once they meet a condition.
func (o *operator) await(code string, ok func([]admin.Warning) bool) (found []admin.Warning) {
	o.t.Helper()
	nodetest.WaitFor(o.t, "a change of "+code, func() error {
		v, err := overviewOf(o.t, o.addr)
		if err != nil {
			return err
		}
		var texts []string
		found = nil
		for _, w := range v.Warnings {
			entry, known := warning.Lookup(w.Code)
			if !known || !entry.Commands && len(w.Remedy.Commands)+len(w.Remedy.Alternatives) > 0 {
				o.t.Fatalf("the catalog does not describe %s: %s", w.Code, w.Text)
			}
			if texts = append(texts, w.Code+": "+w.Text); w.Code == code {
				found = append(found, w)
			}
		}
		if v.LeaderID == "" || !ok(found) {
			return fmt.Errorf("leader %q, warnings:\n%s", v.LeaderID, strings.Join(texts, "\n"))
		}
		return nil
	})
	return found
}

// follow waits for a problem, and runs the command lines that codis info prints for it. condition is part of an
// alternative's condition, or empty for the unconditional commands.
func (o *operator) follow(code, condition string) {
	o.t.Helper()
	var lines []string
	o.await(code, func(found []admin.Warning) bool {
		lines = nil
		for _, command := range commandsOf(found, condition) {
			lines = append(lines, cli.CommandLine(command))
		}
		if lines == nil {
			return false
		}
		_, printed := nodetest.RunBinary(o.t, "info", "--addr", o.addr)
		return !slices.ContainsFunc(lines, func(line string) bool { return !strings.Contains(printed, "  "+line+"\n") })
	})
	for _, line := range lines {
		nodetest.WaitFor(o.t, "a leader", func() error {
			shell := exec.CommandContext(nodetest.Within(o.t, 2*nodetest.Timeout), "sh", "-c", line+" --addr "+o.addr)
			shell.Env = append(os.Environ(), "PATH="+filepath.Dir(nodetest.Binary(o.t)))
			out, err := shell.CombinedOutput()
			if o.t.Logf("%s\n%s", line, out); err != nil && !strings.Contains(string(out), string(admin.CodeNoLeader)) {
				o.t.Fatalf("the remedy failed: %v", err)
			}
			return err
		})
	}
}

func commandsOf(warnings []admin.Warning, condition string) []warning.Command {
	for _, w := range warnings {
		if condition == "" && len(w.Remedy.Commands) > 0 {
			return w.Remedy.Commands
		}
		for _, a := range w.Remedy.Alternatives {
			if condition != "" && strings.Contains(a.Condition, condition) {
				return a.Commands
			}
		}
	}
	return nil
}

// verify waits until a problem has cleared and all jobs have ended, and then reads the keys and writes them again.
func (o *operator) verify(code string) {
	o.t.Helper()
	o.await(code, func(found []admin.Warning) bool {
		return !slices.ContainsFunc(found, func(w admin.Warning) bool {
			return w.Subject != warning.Server(o.formerMaster) || w.Level == admin.LevelCritical
		})
	})
	nodetest.WaitResult(o.t, o.addr, "codis_jobs:0", "CODIS.INFO")
	var values resp.Reply
	nodetest.WaitFor(o.t, "the keys to be served", func() (err error) {
		values, err = nodetest.Try(o.t, o.addr, append([]string{"MGET"}, o.keys...)...)
		return err
	})
	for i, value := range values.Array {
		if value.Text() != o.keys[i] {
			o.t.Fatalf("%s is lost", o.keys[i])
		}
	}
	o.write(o.keys...)
	if o.works != nil {
		nodetest.Must(o.t, o.works())
	}
}
