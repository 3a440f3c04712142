package cli

import (
	_ "embed"
	"fmt"
	"slices"
	"strings"

	ucli "github.com/urfave/cli/v2"

	"codis/raftstore/topology"
)

// The completion scripts call the program for candidates, so they never become outdated.
var (
	//go:embed completion/codis.bash
	bashScript string
	//go:embed completion/codis.zsh
	zshScript string
	//go:embed completion/codis.fish
	fishScript string
)

var shells = []string{"bash", "zsh", "fish"}

// completionCommand returns the command that prints a shell completion script.
func completionCommand() *ucli.Command {
	return &ucli.Command{
		Name: "completion", Usage: "Print a shell completion script", ArgsUsage: "bash | zsh | fish",
		Description: "Examples:\n" +
			"  bash:  source <(codis completion bash)          in ~/.bashrc\n" +
			"  zsh:   source <(codis completion zsh)           in ~/.zshrc, after compinit\n" +
			"  fish:  codis completion fish | source           in ~/.config/fish/config.fish",
		HideHelpCommand: true, OnUsageError: OnUsageError,
		Action: func(c *ucli.Context) error {
			if c.Args().Len() != 1 || !slices.Contains(shells, c.Args().First()) {
				return explain(c, usagef("expected bash, zsh or fish"))
			}
			script := map[string]string{"bash": bashScript, "zsh": zshScript, "fish": fishScript}[c.Args().First()]
			_, err := fmt.Fprint(c.App.Writer, script)
			return err
		},
	}
}

// completeCommand returns the hidden command that the scripts call. Given a partial command line, it prints the completions of the
// last argument, one per line, each followed by a tab and a description. It does not contact a node.
func completeCommand() *ucli.Command {
	return &ucli.Command{
		Name: "__complete", Hidden: true, SkipFlagParsing: true, HideHelpCommand: true,
		Action: func(c *ucli.Context) error {
			for _, w := range complete(c.App.Commands, c.Args().Slice()) {
				if _, err := fmt.Fprintf(c.App.Writer, "%s\t%s\n", w.text, w.about); err != nil {
					return err
				}
			}
			return nil
		},
	}
}

// candidate is a possible completion and its description.
type candidate struct{ text, about string }

// complete returns the completions of the last argument.
func complete(commands []*ucli.Command, args []string) []candidate {
	if len(args) == 0 {
		return nil
	}
	before, last := args[:len(args)-1], args[len(args)-1]
	at := position{commands: commands}
	for i := 0; i < len(before); i++ {
		i += at.take(before[i])
		if i >= len(before) {
			return nil // the last argument is a flag's value
		}
	}
	return slices.DeleteFunc(at.next(last), func(c candidate) bool { return !strings.HasPrefix(c.text, last) })
}

// position is the parser state after part of a command line.
type position struct {
	// commands holds the subcommands that may follow. command is the most recent subcommand.
	commands []*ucli.Command
	command  *ucli.Command
	name     []string
	// args counts the positional arguments after the command name.
	args int
}

// take consumes an argument, and returns the number of following arguments that are its values.
func (p *position) take(arg string) int {
	if isFlag(arg) {
		if f := p.flag(arg); f != nil && !strings.Contains(arg, "=") {
			if _, isBool := f.(*ucli.BoolFlag); !isBool {
				return 1
			}
		}
		return 0
	}
	at := slices.IndexFunc(p.commands, func(c *ucli.Command) bool { return c.HasName(arg) })
	if at < 0 {
		p.args++
		p.commands = nil
		return 0
	}
	p.command, p.name = p.commands[at], append(p.name, arg)
	p.commands = p.command.Subcommands
	return 0
}

func (p *position) flag(arg string) ucli.Flag {
	if p.command == nil {
		return nil
	}
	name, _, _ := strings.Cut(strings.TrimLeft(arg, "-"), "=")
	at := slices.IndexFunc(p.command.Flags, func(f ucli.Flag) bool { return slices.Contains(f.Names(), name) })
	if at < 0 {
		return nil
	}
	return p.command.Flags[at]
}

// next lists the candidates at this position: flags if arg starts with a hyphen, and otherwise subcommands and values.
func (p *position) next(arg string) (list []candidate) {
	if strings.HasPrefix(arg, "-") {
		if p.command == nil {
			return []candidate{{"--help", "Show help"}}
		}
		for _, f := range p.command.Flags {
			about := ""
			if doc, ok := f.(ucli.DocGenerationFlag); ok {
				about, _, _ = strings.Cut(doc.GetUsage(), ";")
			}
			for _, name := range f.Names() {
				if len(name) > 1 {
					list = append(list, candidate{"--" + name, strings.ReplaceAll(about, "`", "")})
				}
			}
		}
		return append(list, candidate{"--help", "Show help"})
	}
	for _, c := range p.commands {
		if !c.Hidden {
			list = append(list, candidate{c.Name, c.Usage})
		}
	}
	if p.name == nil {
		return list
	}
	return append(list, choicesOf(p.name, p.args)...)
}

// choicesOf returns the fixed values that a verb accepts at an argument position.
func choicesOf(names []string, index int) (list []candidate) {
	if names[0] == "completion" && index == 0 {
		for _, shell := range shells {
			list = append(list, candidate{text: shell})
		}
	}
	for _, v := range verbs() {
		if !slices.Equal(v.names, names) {
			continue
		}
		for _, op := range v.forms {
			if op.Sub != "" && !op.Flag && len(names) == 1 && index == max(1, op.SubAt)-1 {
				list = append(list, candidate{strings.ToLower(op.Sub), op.Help})
			}
		}
		if names[0] == "config" && index == 0 {
			for _, d := range topology.Definitions() {
				list = append(list, candidate{d.Name, d.Help})
			}
		}
	}
	return list
}
