// The manual suite generates the reference pages of the manual and runs the commands in its guides.
package manual_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"codis/admin/node/internal/nodetest"
)

const commandsIntro = `# Admin commands

Send these commands to any node with any Redis client. The node forwards changes to the leader. This page is generated from ` + "`CODIS.HELP`" + `.

In the CLI, ` + "`CODIS.GROUP ADD 1 a:6379`" + ` is ` + "`codis group add 1 a:6379`" + `, and options such as FORCE and DRYRUN are flags
(` + "`--force`" + `, ` + "`--dry-run`" + `). See ` + "`codis --help`" + `.

- ` + "`--json`" + ` prints the HTTP API's response, and ` + "`--watch`" + ` refreshes the output continuously.
- ` + "`source <(codis completion bash)`" + ` enables shell completion. zsh and fish are also supported.

`

// checkGenerated compares a generated page with want, or rewrites it under -update.
func checkGenerated(t *testing.T, name, want string) {
	t.Helper()
	if *nodetest.Update {
		if err := os.WriteFile(nodetest.Root+"admin/docs/"+name+".md", []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if nodetest.ManualPage(t, name) != want {
		t.Errorf("admin/docs/%s.md is out of date: run go test ./admin/node/internal/manual -run %s -update", name, t.Name())
	}
}

// TestManualHasAllCommands generates commands.md from CODIS.HELP.
func TestManualHasAllCommands(t *testing.T) {
	t.Parallel()
	c := nodetest.NewCluster(t, 1)
	var lines []string
	for _, line := range nodetest.Do(t, c.Addr(0), "CODIS.HELP").Array {
		lines = append(lines, line.Text())
	}
	checkGenerated(t, "commands", commandsIntro+commandsPage(lines))
}

// commandsPage converts the output of CODIS.HELP to Markdown. The output has three sections: commands with indented help, notes,
// and settings.
func commandsPage(lines []string) string {
	cell := func(text string) string { return strings.ReplaceAll(strings.TrimSpace(text), "|", `\|`) }
	parts := strings.Split(strings.Join(lines, "\n"), "\n\n")
	var b strings.Builder
	b.WriteString("| command | description |\n|---|---|")
	end := "" // terminates the previous row
	for line := range strings.Lines(parts[0]) {
		switch {
		case !strings.HasPrefix(line, " "):
			fmt.Fprintf(&b, "%s\n| `%s` | ", end, cell(line))
			end = " |"
		case strings.HasPrefix(line, "        "): // an option or the reply format
			if !strings.HasSuffix(b.String(), ".") {
				b.WriteString(".")
			}
			b.WriteString(" " + cell(line))
		default:
			b.WriteString(cell(line))
		}
	}
	b.WriteString(" |\n\n## Replies and errors\n\n")
	for i, line := range strings.Split(parts[1], "\n") {
		switch {
		case strings.HasPrefix(line, " "):
			b.WriteString(" " + strings.TrimSpace(line))
		case i > 0:
			b.WriteString("\n- " + line)
		default:
			b.WriteString("- " + line)
		}
	}
	b.WriteString("\n\n## Settings\n\n`CODIS.CONFIG SET name value` changes a setting on all nodes immediately.\n\n| setting | type | description |\n|---|---|---|\n")
	for _, line := range strings.Split(parts[2], "\n")[1:] {
		name, rest, _ := strings.Cut(strings.TrimSpace(line), " (")
		kind, what, _ := strings.Cut(rest, "): ")
		fmt.Fprintf(&b, "| `%s` | %s | %s |\n", name, cell(kind), cell(what))
	}
	return b.String()
}
