// The manual suite generates the reference pages of the manual and runs the commands in its guides.
package manual_test

import (
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	urfave "github.com/urfave/cli/v2"

	"codis/admin"
	"codis/admin/cli"
	"codis/admin/config"
	"codis/admin/demo"
	"codis/admin/docs"
	"codis/admin/node/internal/nodetest"
	"codis/admin/recovery"
	"codis/admin/traffic"
	"codis/admin/transfer"
)

const commandsIntro = "# Admin commands\n\n" +
	"Send the `CODIS.*` commands to any node with any Redis client, or use the CLI form. The node forwards changes to the leader.\n" +
	"This page is generated from `CODIS.HELP`, which also lists the internal commands that the CLI and the nodes use.\n\n" +
	"- `--json` prints the HTTP API's response, and `--watch` refreshes the output continuously.\n" +
	"- `source <(codis completion bash)` enables shell completion. zsh and fish are also supported.\n"

// checkGenerated compares a generated page with want, or rewrites it under -update.
func checkGenerated(t *testing.T, name, want string) {
	t.Helper()
	if *nodetest.Update {
		nodetest.Must(t, os.WriteFile(nodetest.Root+"admin/docs/"+name+".md", []byte(want), 0o644))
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
	b.WriteString("\n## CLI-only commands\n\nThese have no RESP or HTTP form. `--help` lists their arguments and flags.\n\n")
	writeCLIOnly(&b, "codis", append(cli.Commands(), config.Command(nil), demo.Command(), recovery.Command(), transfer.Command(), traffic.Command(), docs.Command()))
	writeCommands(&b, parts[0])
	b.WriteString("\n## Replies and errors\n\n")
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

// writeCLIOnly writes a list item for each command that is not the CLI form of an operation.
func writeCLIOnly(b *strings.Builder, parent string, commands []*urfave.Command) {
	for _, c := range commands {
		name := parent + " " + c.Name
		isForm := func(op *admin.Operation) bool {
			return !isInternal(op) && strings.HasPrefix(strings.ToLower(strings.ReplaceAll(op.Words(), ".", " "))+" ", name+" ")
		}
		if slices.ContainsFunc(admin.Operations(), isForm) {
			writeCLIOnly(b, name, c.Subcommands)
		} else if !c.Hidden {
			fmt.Fprintf(b, "- `%s`: %s.\n", name, c.Usage)
		}
	}
}

func isInternal(op *admin.Operation) bool {
	return op.HTTP == "" && slices.Contains([]string{"CODIS.BACKUP", "CODIS.RESTORE", "CODIS.REWIND", "CODIS.PEER"}, op.Name)
}

// commandSections maps the first command of each section to its heading.
var commandSections = map[string]string{
	"CODIS.INFO": "Status", "CODIS.NODES": "Nodes", "CODIS.GROUPS": "Groups", "CODIS.SCALE": "Managed servers", "CODIS.ASSIGN": "Slots and rules",
	"CODIS.JOBS": "Jobs and repair", "CODIS.CONFIG GET": "Configuration and users", "CODIS.HISTORY": "Other commands",
}

// writeCommands writes a list item for each operation. Options that three or more of them share are described once, at the end.
func writeCommands(b *strings.Builder, help string) {
	uses := func(a admin.Arg) int { return strings.Count(help, " "+a.Keyword+": "+a.Doc+"\n") }
	var common []string
	for _, op := range admin.Operations() {
		if isInternal(op) {
			continue
		}
		if heading := commandSections[op.Words()]; heading != "" {
			fmt.Fprintf(b, "\n## %s\n\n", heading)
		}
		fmt.Fprintf(b, "- `%s`", op.Grammar())
		var required []string
		if slices.ContainsFunc(op.Args, func(a admin.Arg) bool { return a.Grammar == "FORCE" }) {
			required = []string{"FORCE"}
		}
		if op.Name != "CODIS.JSON" && op.Name != "CODIS.HELP" {
			fmt.Fprintf(b, " or `%s`", commandLine(op, required...))
		}
		fmt.Fprintf(b, ":\n  %s.", op.Help)
		_, details, _ := strings.Cut(help, op.Grammar()+"\n")
		details, _, _ = strings.Cut(details, "\nCODIS.")
		if _, rows, ok := strings.Cut(details, " rows: "); ok {
			fmt.Fprintf(b, " Rows: %s.", rows)
		}
		b.WriteString("\n")
		for _, a := range op.Args {
			if a.Keyword == "" {
				continue
			}
			item := fmt.Sprintf("- %s (`%s`): %s.\n", a.Keyword, flagOf(op, a), a.Doc)
			if uses(a) < 3 || op.Name == "CODIS.GROUP" { // their meaning depends on the command
				b.WriteString("  " + item)
			} else if !slices.Contains(common, item) {
				common = append(common, item)
			}
		}
	}
	b.WriteString("\n## Common options\n\nUnless described above:\n\n" + strings.Join(common, ""))
}

// commandLine returns the CLI form of an operation with placeholders for its arguments, followed by the flag for an option keyword.
func commandLine(op *admin.Operation, keyword ...string) string {
	command := []string{op.Name}
	for _, a := range op.Args {
		if a.Type == reflect.TypeFor[admin.Document]() {
			command = append(command, "FILE")
		} else if a.Keyword == "" {
			command = append(command, strings.ToUpper(a.Grammar))
		}
	}
	if op.Sub != "" {
		command = slices.Insert(command, max(1, op.SubAt), op.Sub)
	}
	return strings.ReplaceAll(cli.CommandLine(append(command, keyword...)), "'", "")
}

func flagOf(op *admin.Operation, a admin.Arg) string {
	if a.Type == reflect.TypeFor[*admin.Auth]() {
		return "--auth-user`, `--auth-password"
	}
	return strings.TrimPrefix(commandLine(op, a.Keyword), commandLine(op)+" ")
}
