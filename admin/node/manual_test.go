package node_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"codis/admin/docs"
)

const commandsIntro = `# Admin commands

Send these commands to any node with any Redis client. The node forwards changes to the leader. This page is generated from ` + "`CODIS.HELP`" + `.

In the CLI, ` + "`CODIS.GROUP ADD 1 a:6379`" + ` is ` + "`codis group add 1 a:6379`" + `, and options such as FORCE and DRYRUN are flags
(` + "`--force`" + `, ` + "`--dry-run`" + `). See ` + "`codis --help`" + `.

- ` + "`--json`" + ` prints the HTTP API's response, and ` + "`--watch`" + ` refreshes the output continuously.
- ` + "`source <(codis completion bash)`" + ` enables shell completion. zsh and fish are also supported.

`

// manualPage returns the Markdown of a page.
func manualPage(t *testing.T, name string) string {
	t.Helper()
	for _, p := range docs.Pages() {
		if p.Name == name {
			return p.Text
		}
	}
	t.Fatalf("the manual has no page %s", name)
	return ""
}

// checkGenerated compares a generated page with want, or rewrites it under -update.
func checkGenerated(t *testing.T, name, want string) {
	t.Helper()
	if *updateGolden {
		if err := os.WriteFile(filepath.Join("..", "docs", name+".md"), []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if manualPage(t, name) != want {
		t.Errorf("admin/docs/%s.md is out of date: run go test ./admin/node -run %s -update", name, t.Name())
	}
}

// TestManualHasAllCommands generates commands.md from CODIS.HELP.
func TestManualHasAllCommands(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	var lines []string
	for _, line := range do(t, c.addr(0), "CODIS.HELP").Array {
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

// TestManualInTheBrowser follows the dashboard's link to the manual, and checks the accessibility of every page in varying sizes
// and color schemes.
func TestManualInTheBrowser(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	p := openPage(t, startBrowser(t), c.http(0))
	p.click("Manual")
	p.wait("the manual", `location.pathname === "/docs/" && !!document.querySelector(".manual h1")`)
	for i, d := range docs.Pages() {
		p.click(d.Title)
		p.wait("the page "+d.Name, fmt.Sprintf(`document.readyState === "complete" && document.querySelector(".manual h1")?.textContent === %q`, d.Title))
		l := viewports[i%len(viewports)]
		p.setViewport(l)
		p.check(d.Name + " " + l.String())
		p.screenshot(screenshotDir(t), d.Name+"-"+l.String(), false)
	}
}
