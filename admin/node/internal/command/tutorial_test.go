package command_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// tutorialBlock matches a block of commands (sh) or of their expected output (text).
var tutorialBlock = regexp.MustCompile("(?s)```(sh|text)\n(.*?)```")

// followTutorial runs the commands of tutorial.md on a demo without keys, and compares their output with the page.
func followTutorial(t *testing.T, nodes []string) {
	resptest.Needs(t, 7, 0) // for the rewind
	// On an overloaded machine, a restart or a new rule can take longer than the default.
	nodetest.Do(t, nodes[0], "CODIS.CONFIG", "SET", "hold-deadline", "20s")
	dir := t.TempDir()
	pairs := []string{"/tmp/", dir + "/"}
	for i, addr := range nodes {
		pairs = append(pairs, fmt.Sprint(19000+i), strings.TrimPrefix(addr, "127.0.0.1:"))
	}
	blocks := tutorialBlock.FindAllStringSubmatch(nodetest.ManualPage(t, "tutorial"), -1)
	if len(blocks) == 0 {
		t.Fatal("the tutorial has no commands")
	}
	var output string
	for _, block := range blocks {
		if block[1] == "text" {
			if !outputPattern(block[2]).MatchString(output) {
				t.Fatalf("got:\n%s\nthe tutorial shows:\n%s", output, block[2])
			}
			continue
		}
		nodetest.WaitFor(t, "a request that the crash did not interrupt", func() error {
			output = runScript(t, dir, nodes[0], strings.NewReplacer(pairs...).Replace(block[2]))
			if strings.Contains(output, "outcome unknown") {
				return fmt.Errorf("%s: %s", block[2], output)
			}
			return nil
		})
	}
}

// outputPattern matches output that has the given lines in order, with any spacing and any lines between them. N stands for a
// positive number, and three dots for any text.
func outputPattern(lines string) *regexp.Regexp {
	placeholders := strings.NewReplacer(`\.\.\.`, ".*", " ", " +")
	var patterns []string
	for line := range strings.Lines(lines) {
		pattern := placeholders.Replace(regexp.QuoteMeta(strings.Join(strings.Fields(line), " ")))
		patterns = append(patterns, "^"+regexp.MustCompile(`\bN\b`).ReplaceAllString(pattern, `[1-9]\d*`)+"$")
	}
	return regexp.MustCompile("(?m)" + strings.Join(patterns, "(?s:.+)"))
}

// runScript runs shell commands against a node, confirms any question, and returns the output.
func runScript(t *testing.T, dir, node, script string) string {
	t.Helper()
	// A file, unlike a pipe, does not make Run wait for background processes.
	log, err := os.CreateTemp(dir, "output")
	nodetest.Must(t, err)
	defer log.Close()
	cmd := exec.CommandContext(nodetest.Within(t, 3*nodetest.Timeout), "sh", "-ec", script)
	cmd.Env = []string{"PATH=" + filepath.Dir(nodetest.Binary(t)) + ":" + os.Getenv("PATH"), "CODIS_ADDR=" + node}
	cmd.Dir, cmd.Stdin, cmd.Stdout, cmd.Stderr = dir, strings.NewReader("y\n"), log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	nodetest.Must(t, cmd.Start())
	err = cmd.Wait()
	output := nodetest.ReadFile(t, log.Name())
	if err != nil {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // fails if the script has left no process
		t.Fatalf("%v\n%s\n%s", err, script, output)
	}
	return output
}
