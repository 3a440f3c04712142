package command_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// TestGoldenCLI runs the command lines in testdata/cli against a real node and compares their output with the recording. There, "!
// " marks standard error, "exit" marks a nonzero exit code, and arguments before "codis" are environment variables.
func TestGoldenCLI(t *testing.T) {
	server := resptest.StartRedis(t)
	c := nodetest.NewCluster(t, 1, []string{server.Addr})
	hide := strings.NewReplacer(c.Addr(0), "127.0.0.1:NODE1", server.Addr, "127.0.0.1:SERV1")
	files, err := filepath.Glob("testdata/cli/*.txt")
	if err != nil || len(files) < 3 {
		t.Fatalf("%d scripts, %v", len(files), err)
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			want, err := os.ReadFile(file)
			nodetest.Must(t, err)
			var got strings.Builder
			for line := range strings.Lines(string(want)) {
				if args, isCommand := strings.CutPrefix(line, "$ "); isCommand {
					fmt.Fprintf(&got, "%s%s", line, hide.Replace(runGolden(t, c.Addr(0), strings.Fields(args))))
				}
			}
			if *nodetest.Update {
				nodetest.Must(t, os.WriteFile(file, []byte(got.String()), 0o644))
			} else if got.String() != string(want) {
				t.Errorf("%s: the output has changed (-update records it):\n%s", file, got.String())
			}
		})
	}
}

// runGolden runs one command line and returns its output in the format of the golden files.
func runGolden(t *testing.T, addr string, args []string) string {
	t.Helper()
	at := 0
	for args[at] != "codis" {
		at++
	}
	cmd := exec.CommandContext(nodetest.Within(t, nodetest.Timeout), nodetest.Binary(t), args[at+1:]...)
	cmd.Env = append([]string{"CODIS_ADDR=" + addr, "PATH=" + os.Getenv("PATH"), "HOME=" + t.TempDir()}, args[:at]...)
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	err := cmd.Run()
	var text strings.Builder
	for line := range strings.Lines(out.String()) {
		fmt.Fprintf(&text, "  %s\n", strings.TrimRight(line, " \n"))
	}
	for line := range strings.Lines(errs.String()) {
		fmt.Fprintf(&text, "! %s\n", strings.TrimRight(line, "\n"))
	}
	if exit := (*exec.ExitError)(nil); errors.As(err, &exit) {
		fmt.Fprintf(&text, "exit %d\n", exit.ExitCode())
	} else if err != nil {
		t.Fatal(err)
	}
	return text.String()
}

// TestNodesShowsLiveStatus checks the columns that change too often for a golden file.
func TestNodesShowsLiveStatus(t *testing.T) {
	c := nodetest.NewCluster(t, 1, []string{resptest.StartRedis(t).Addr})
	up := regexp.MustCompile(`(?m)^ID +ROLE +UP +READY .*OPS/S +P99 +CLIENTS .*\nn1 +leader +up +ready `)
	nodetest.WaitFor(t, "n1 to be up and ready", func() error {
		if code, out := nodetest.RunBinary(t, "nodes", "--addr", c.Addr(0)); code != 0 || !up.MatchString(out) {
			return fmt.Errorf("exit %d\n%s", code, out)
		}
		return nil
	})
}

// TestCompletionInShells completes command lines in each installed shell.
func TestCompletionInShells(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	path := nodetest.Binary(t)
	for shell, script := range map[string]string{
		"bash": `source <("$1" completion bash); PATH="$(dirname "$1"):$PATH"
			ask() { COMP_LINE="$1" COMP_POINT=${#1}; COMPREPLY=(); _codis; echo "$1>${COMPREPLY[*]}"; }`,
		"fish": `$argv[1] completion fish | source; set PATH (dirname $argv[1]) $PATH
			function ask; echo $argv[1]">"(string join -- ' ' (complete -C $argv[1] | string replace -r '\t.*' '')); end`,
	} {
		t.Run(shell, func(t *testing.T) {
			at, err := exec.LookPath(shell)
			if err != nil {
				resptest.Unavailable(t, "%s is not here", shell)
			}
			args := []string{"-c", script + "\nask 'codis group at'\nask 'codis job 4 re'\nask 'codis nodes --js'\n"}
			if shell == "bash" {
				args = append([]string{"--norc"}, append(args, shell, path)...)
			} else {
				args = append([]string{"--no-config"}, append(args, path)...)
			}
			cmd := exec.CommandContext(nodetest.Within(t, nodetest.Timeout), at, args...)
			cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + t.TempDir(), "TERM=dumb"}
			out, err := cmd.CombinedOutput()
			if want := "codis group at>attach\ncodis job 4 re>resume\ncodis nodes --js>--json\n"; err != nil || string(out) != want {
				t.Errorf("%v: got %q, want %q", err, out, want)
			}
		})
	}
	if zsh, err := exec.LookPath("zsh"); err == nil {
		// zsh completion needs a terminal, so only the script's syntax is checked.
		script := filepath.Join(t.TempDir(), "codis.zsh")
		code, text := nodetest.RunBinary(t, "completion", "zsh")
		if err := os.WriteFile(script, []byte(text), 0o600); err != nil || code != 0 {
			t.Fatal(code, err)
		}
		if out, err := exec.CommandContext(nodetest.Within(t, nodetest.Timeout), zsh, "-n", script).CombinedOutput(); err != nil {
			t.Errorf("zsh -n: %v %s", err, out)
		}
	}
}
