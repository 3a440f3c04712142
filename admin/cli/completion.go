package cli

import (
	_ "embed"
	"fmt"
	"slices"
	"strings"

	ucli "github.com/urfave/cli/v2"

	"codis/raftstore/topology"
)

// The scripts ask the program itself what may come next, so they never get out of date.
var (
	//go:embed completion/codis.bash
	bashScript string
	//go:embed completion/codis.zsh
	zshScript string
	//go:embed completion/codis.fish
	fishScript string
)

var shells = []string{"bash", "zsh", "fish"}

// completionCommand prints the script that makes a shell complete codis's words.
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

// completeCommand is what the scripts run. It takes the words of a command line, of which
// the last may be unfinished, and prints what that word may become. Each line has a word,
// a tab and a description. It asks no node.
func completeCommand() *ucli.Command {
	return &ucli.Command{
		Name: "__complete", Hidden: true, SkipFlagParsing: true, HideHelpCommand: true,
		Action: func(c *ucli.Context) error {
			for _, w := range complete(c.App.Commands, c.Args().Slice()) {
				if _, err := fmt.Fprintf(c.App.Writer, "%s\t%s\n", w.word, w.about); err != nil {
					return err
				}
			}
			return nil
		},
	}
}

// candidate is a word that may come next.
type candidate struct{ word, about string }

// complete returns the words that the last of words may become.
func complete(commands []*ucli.Command, words []string) []candidate {
	if len(words) == 0 {
		return nil
	}
	before, last := words[:len(words)-1], words[len(words)-1]
	at := place{commands: commands}
	for i := 0; i < len(before); i++ {
		i += at.take(before[i])
		if i >= len(before) {
			return nil // the last word is the value of a flag
		}
	}
	return slices.DeleteFunc(at.next(last), func(c candidate) bool { return !strings.HasPrefix(c.word, last) })
}

// place is the position that a command line has reached.
type place struct {
	// commands are those that may come next. command is the one that was named last.
	commands []*ucli.Command
	command  *ucli.Command
	name     []string
	// words counts the words after the command's name.
	words int
}

// take moves past a word. It returns how many of the following words belong to it.
func (p *place) take(word string) int {
	if isFlag(word) {
		if f := p.flag(word); f != nil && !strings.Contains(word, "=") {
			if _, isBool := f.(*ucli.BoolFlag); !isBool {
				return 1
			}
		}
		return 0
	}
	at := slices.IndexFunc(p.commands, func(c *ucli.Command) bool { return c.HasName(word) })
	if at < 0 {
		p.words++
		p.commands = nil
		return 0
	}
	p.command, p.name = p.commands[at], append(p.name, word)
	p.commands = p.command.Subcommands
	return 0
}

func (p *place) flag(word string) ucli.Flag {
	if p.command == nil {
		return nil
	}
	name, _, _ := strings.Cut(strings.TrimLeft(word, "-"), "=")
	at := slices.IndexFunc(p.command.Flags, func(f ucli.Flag) bool { return slices.Contains(f.Names(), name) })
	if at < 0 {
		return nil
	}
	return p.command.Flags[at]
}

// next lists what may come at this position: flags if the word begins like one, else
// commands and words.
func (p *place) next(word string) (list []candidate) {
	if strings.HasPrefix(word, "-") {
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
	return append(list, choicesOf(p.name, p.words)...)
}

// choicesOf returns the words that the grammar of a verb lists for a position.
func choicesOf(names []string, place int) (list []candidate) {
	if names[0] == "completion" && place == 0 {
		for _, shell := range shells {
			list = append(list, candidate{word: shell})
		}
	}
	for _, v := range verbs() {
		if !slices.Equal(v.names, names) {
			continue
		}
		for _, op := range v.forms {
			if op.Sub != "" && !op.Flag && len(names) == 1 && place == max(1, op.SubAt)-1 {
				list = append(list, candidate{strings.ToLower(op.Sub), op.Help})
			}
		}
		if names[0] == "config" && place == 0 {
			for _, d := range topology.Definitions() {
				list = append(list, candidate{d.Name, d.Help})
			}
		}
	}
	return list
}
