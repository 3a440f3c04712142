package docs

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// man writes the codis(1) man page, from the same definitions as --help.
func man(out io.Writer, app *cli.App) error {
	m := &manual{shared: sharedFlags(app.Commands)}
	m.line(`.TH CODIS 1`)
	m.section("NAME")
	m.text(app.Name + " - " + app.Usage)
	m.section("SYNOPSIS")
	m.text(app.Name + " COMMAND [OPTION ...] [ARGUMENT ...]")
	m.section("COMMANDS")
	m.commands(app.Name, app.Commands)
	m.section("COMMON OPTIONS")
	for _, flag := range m.shared {
		m.flag(flag)
	}
	m.section("EXIT STATUS")
	m.text("0: success. 1: the command failed or was rejected. 2: usage error.")
	m.section("FILES")
	m.text("/etc/codis/codis.conf is the service's config file. codis docs conf prints an example with every option.")
	m.section("SEE ALSO")
	m.text("codis docs, which prints the manual. redis-cli(1)")
	_, err := io.WriteString(out, m.String())
	return err
}

type manual struct {
	strings.Builder
	shared []string
}

// sharedFlags returns the flags that many commands have, so that they are described only once.
func sharedFlags(commands []*cli.Command) []string {
	count := map[string]int{}
	var shared []string
	for _, c := range commands {
		for _, f := range c.VisibleFlags() {
			if text := describe(f); c.Category != "" {
				if count[text]++; count[text] == 5 {
					shared = append(shared, text)
				}
			}
		}
	}
	return shared
}

// describe returns a flag and its usage, separated by a tab. It omits the defaults of durations, which vary by command.
func describe(f cli.Flag) string {
	text := f.String()
	if _, ok := f.(*cli.DurationFlag); ok {
		text, _, _ = strings.Cut(text, " (default")
	}
	return text
}

func (m *manual) commands(parent string, commands []*cli.Command) {
	for _, c := range commands {
		name := parent + " " + c.Name
		if c.Hidden || c.Name == "help" {
			continue
		}
		if len(c.Subcommands) > 0 {
			m.commands(name, c.Subcommands)
			continue
		}
		m.line(".SS " + escape(strings.TrimSpace(name+" "+c.ArgsUsage)))
		m.text(c.Usage)
		if c.Description != "" {
			m.line(".PP\n.nf")
			m.text(c.Description)
			m.line(".fi")
		}
		for _, f := range c.VisibleFlags() {
			if text := describe(f); !slices.Contains(m.shared, text) {
				m.flag(text)
			}
		}
	}
}

func (m *manual) section(name string) { m.line(".SH " + name) }

func (m *manual) flag(text string) {
	name, about, _ := strings.Cut(text, "\t")
	m.line(".TP\n" + escape(name))
	m.text(about)
}

func (m *manual) line(text string) { fmt.Fprintln(m, text) }

// text writes literal text, escaping anything that roff would interpret.
func (m *manual) text(text string) {
	for line := range strings.Lines(text) {
		if line = strings.TrimRight(line, "\n"); line != "" && (line[0] == '.' || line[0] == '\'') {
			m.WriteString(`\&`)
		}
		m.line(escape(line))
	}
}

func escape(text string) string {
	return strings.NewReplacer(`\`, `\e`, "-", `\-`).Replace(text)
}
