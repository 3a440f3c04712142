// Package cli implements the command line for the admin operations. Its commands, flags and output are derived from the definitions
// in package admin. It sends each command over RESP to any node, and contains no cluster logic. Package main adds Commands to its
// app, passes the app's error to Report, and exits with the resulting code.
package cli

import (
	"cmp"
	"encoding/hex"
	"errors"
	"net/url"
	"os"
	"reflect"
	"slices"
	"strings"
	"time"

	ucli "github.com/urfave/cli/v2"

	"codis/admin"
	"codis/raftstore/topology"
)

// Commands returns newly allocated subcommands, in the order of the help text.
func Commands() []*ucli.Command {
	root := &ucli.Command{}
	for _, v := range verbs() {
		family := familyAt(root, v.names[:len(v.names)-1])
		family.Subcommands = append(family.Subcommands, v.command())
	}
	server := root.Command("server")
	server.Subcommands = append(server.Subcommands, serverCommands()...)
	node := root.Command("node")
	node.Subcommands = append(node.Subcommands, resetCommand(), reloadCommand(), okToStopCommand())
	for _, c := range root.Subcommands {
		c.Category = "operations"
		listSubcommands(c)
	}
	return slices.Concat(setupCommands(), root.Subcommands, backupCommands(), []*ucli.Command{podCommand(), completionCommand(), completeCommand()})
}

// familyAt returns the command at a path, and creates it if necessary.
func familyAt(c *ucli.Command, path []string) *ucli.Command {
	for i, name := range path {
		if c.Command(name) == nil {
			c.Subcommands = append(c.Subcommands, newFamily(path[:i+1]))
		}
		c = c.Command(name)
	}
	return c
}

// listSubcommands appends the names of a command's subcommands to its summary, recursively.
func listSubcommands(c *ucli.Command) {
	var names []string
	for _, sub := range c.Subcommands {
		names = append(names, sub.Name)
		listSubcommands(sub)
	}
	if names != nil {
		c.Usage += " (" + strings.Join(names, ", ") + ")"
	}
}

// pathOf converts an operation's name into a subcommand path.
func pathOf(op *admin.Operation) []string { return strings.Split(strings.ToLower(op.Name), ".")[1:] }

// familyHelp describes the commands that only have subcommands.
var familyHelp = map[string]string{
	"node": "Manage nodes", "group": "Manage groups", "config": "Manage cluster settings", "user": "Manage users", "secret": "Rotate secrets", "site": "Manage the standby site",
	"colocate": "Manage co-location rules", "server": "Maintain managed servers", "server config": "Configure managed servers",
}

// newFamily returns a command that only groups subcommands.
func newFamily(path []string) *ucli.Command {
	return &ucli.Command{Name: path[len(path)-1], Usage: familyHelp[strings.Join(path, " ")], HideHelpCommand: true, OnUsageError: OnUsageError, Action: func(c *ucli.Context) error {
		if c.Args().Present() {
			return explain(c, usagef("unknown command %q", c.Args().First()))
		}
		if err := ucli.ShowSubcommandHelp(c); err != nil {
			return err
		}
		return explain(c, usagef("missing subcommand"))
	}}
}

// verb is a subcommand that contacts a node. It covers one operation, or several with the same name.
type verb struct {
	// names is the subcommand path, such as ["group", "add"] or ["slots"].
	names []string
	forms []*admin.Operation
}

// verbs returns all subcommands that contact a node, in the order of the operations.
func verbs() []*verb {
	var list []*verb
	operations := admin.Operations()
	for _, op := range operations {
		name := pathOf(op)[0]
		plain := slices.ContainsFunc(operations, func(o *admin.Operation) bool { return o.Name == op.Name && o.Sub == "" })
		switch last := len(list) - 1; {
		case unlisted(op) || op.Name == "CODIS.HELP":
		case !plain:
			list = append(list, &verb{names: append(pathOf(op), strings.ToLower(op.Sub)), forms: []*admin.Operation{op}})
		case last >= 0 && list[last].names[0] == name:
			list[last].forms = append(list[last].forms, op)
		default:
			list = append(list, &verb{names: []string{name}, forms: []*admin.Operation{op}})
		}
	}
	return list
}

// unlisted reports whether an operation is internal, and so has no subcommand.
func unlisted(op *admin.Operation) bool {
	return op.Name == "CODIS.PEER" || op.Name == "CODIS.JSON" || op.Name == "CODIS.BACKUP" || op.Name == "CODIS.RESTORE" || op.Name == "CODIS.REWIND"
}

// hasResult reports whether the verb's result has type T.
func hasResult[T any](v *verb) bool { return v.forms[0].Do.Answer == reflect.TypeFor[T]() }

// watchable reports whether the verb supports --watch: it must be a fast read without required arguments.
func (v *verb) watchable() bool {
	op := v.forms[0]
	return !op.Do.Change && op.Takes == admin.TakesNodes && !hasResult[admin.Export](v) &&
		!slices.ContainsFunc(op.Args, func(a admin.Arg) bool { return a.Required() })
}

// command builds the verb's ucli.Command.
func (v *verb) command() *ucli.Command {
	op := v.forms[0]
	usage, description := op.Help, []string{}
	var subs, forms, examples []string
	for _, form := range v.forms {
		if form != op {
			forms = append(forms, "  "+v.grammar(form)+": "+form.Help)
			if !form.Flag {
				subs = append(subs, strings.ToLower(form.Sub))
			}
		}
		if form.About != "" {
			description = append(description, toCLISyntax(form.About))
		}
		examples = append(examples, form.Examples...)
	}
	if subs != nil {
		usage += " (" + strings.Join(subs, ", ") + ")"
	}
	if forms != nil {
		description = append([]string{strings.Join(forms, "\n")}, description...)
	}
	if len(op.Args) == 1 && op.Args[0].Type == reflect.TypeFor[admin.Assignments]() {
		description = append(description, "Pass - as the value of a secret to read it from standard input.", "Settings:\n"+settingsHelp())
	}
	if len(examples) > 0 {
		description = append(description, "Examples:\n  "+strings.Join(examples, "\n  "))
	}
	timeout := defaultTimeout
	if op.Takes == admin.TakesKeys {
		timeout = scanTimeout
	}
	return &ucli.Command{
		Name: v.names[len(v.names)-1], Usage: usage, ArgsUsage: v.usage(), Description: strings.Join(description, "\n\n"),
		Flags: append(v.flags(), commonFlags(timeout)...),
		// ParseArgs parses the flags instead. The library's parser allows no flags after positional arguments, and would mistake a
		// key named "help" for a command.
		SkipFlagParsing: true, HideHelpCommand: true,
		Action: sessionAction(v.run),
	}
}

// usage returns the syntax of all forms of the verb.
func (v *verb) usage() string {
	var forms []string
	if hasResult[admin.Backups](v) {
		forms = []string{"[DIR|URL]"}
	}
	for _, op := range v.forms {
		forms = append(forms, strings.TrimPrefix(strings.TrimPrefix(v.grammar(op), strings.Join(v.names, " ")), " "))
	}
	return strings.Join(slices.DeleteFunc(forms, func(form string) bool { return form == "" }), " | ")
}

// grammar returns the syntax of one form, without its options.
func (v *verb) grammar(op *admin.Operation) string {
	parts := []string{strings.Join(pathOf(op), " ")}
	for _, a := range op.Args {
		switch {
		case a.Keyword != "":
		case a.Type == reflect.TypeFor[admin.Document]():
			parts = append(parts, "FILE|-")
		case fallback(op, a) != "" || a.Type == reflect.TypeFor[admin.Seconds]():
			parts = append(parts, "["+strings.ToUpper(a.Grammar)+"]")
		default:
			parts = append(parts, strings.ToUpper(a.Grammar))
		}
	}
	if op.Sub != "" {
		sub := strings.ToLower(op.Sub)
		if op.Flag {
			sub = "--" + sub
		}
		parts = slices.Insert(parts, max(1, op.SubAt), sub)
	}
	return strings.Join(parts, " ")
}

// fallback returns the HTTP API's default for a required argument, which the command line also uses. It returns "" if there is
// none.
func fallback(op *admin.Operation, a admin.Arg) string {
	_, query, _ := strings.Cut(op.HTTP, "?")
	values, _ := url.ParseQuery(query) // empty if the route has no defaults
	if !a.Required() {
		return ""
	}
	return values.Get(a.Name)
}

// flags returns the flags of all forms.
func (v *verb) flags() (list []ucli.Flag) {
	add := func(f ucli.Flag) {
		if !slices.ContainsFunc(list, func(other ucli.Flag) bool { return other.Names()[0] == f.Names()[0] }) {
			list = append(list, f)
		}
	}
	for _, op := range v.forms {
		if name := strings.ToLower(op.Sub); op.Flag && len(op.Args) > 0 && op.Args[0].Keyword == "" {
			add(&ucli.StringFlag{Name: name, Usage: op.Help})
		} else if op.Flag {
			add(&ucli.BoolFlag{Name: name, Usage: op.Help})
		}
	}
	for _, op := range v.forms {
		for _, a := range op.Args {
			switch name := flagOf(a); a.Type {
			case reflect.TypeFor[*admin.Auth]():
				add(&ucli.StringFlag{Name: name + "-user", Usage: "Authenticate to the Redis servers as `USER`"})
				add(&ucli.StringFlag{Name: name + "-password", Usage: "`PASSWORD` of the Redis servers; - reads standard input"})
			case reflect.TypeFor[admin.Weights]():
				add(&ucli.StringSliceFlag{Name: name, Usage: "Set a group's weight as `GID=W`; repeat the flag or separate pairs with commas"})
			case reflect.TypeFor[admin.Prefixes]():
				add(&ucli.GenericFlag{Name: name, Usage: a.Doc, Value: new(repeated)})
				add(&ucli.GenericFlag{Name: name + hexSuffix, Usage: "Give a prefix in hexadecimal, for example one with a zero byte; may be repeated", Value: new(repeated)})
			case reflect.TypeFor[bool]():
				if a.Tag.Get("flag") != "" {
					add(&ucli.BoolFlag{Name: strings.ToLower(a.Keyword), Aliases: []string{name}, Usage: toCLISyntax(a.Doc)})
				} else if a.Keyword != "" {
					add(&ucli.BoolFlag{Name: name, Usage: toCLISyntax(a.Doc)})
				}
			default:
				if a.Keyword != "" {
					add(&ucli.StringFlag{Name: name, Usage: toCLISyntax(a.Doc)})
				}
			}
		}
	}
	if hasResult[admin.Planned](v) || hasResult[admin.Rotation](v) || hasResult[admin.SiteChange](v) {
		add(&ucli.BoolFlag{Name: "no-wait", Usage: "Return once the work has started, instead of showing its progress"})
	}
	if v.watchable() {
		list = append(list,
			&ucli.BoolFlag{Name: "watch", Usage: "Refresh continuously; without a terminal, print only when the output changes"},
			durationFlag("interval", time.Second, "Refresh interval for --watch"))
	}
	return list
}

// flagOf returns the name of an option's flag: its "flag" tag, or its keyword hyphenated like
// its HTTP name.
func flagOf(a admin.Arg) string {
	if flag := a.Tag.Get("flag"); flag != "" {
		return flag
	}
	if flag := strings.ReplaceAll(a.Name, "_", "-"); strings.EqualFold(strings.ReplaceAll(flag, "-", ""), a.Keyword) {
		return flag
	}
	return strings.ToLower(a.Keyword)
}

// sessionAction returns an action that parses the arguments and passes them to run.
func sessionAction(run func(s *session, args []string) error) ucli.ActionFunc {
	return func(c *ucli.Context) error {
		args, help, err := ParseArgs(c)
		switch {
		case help:
			ucli.HelpPrinter(c.App.Writer, ucli.CommandHelpTemplate, c.Command)
			return nil
		case err != nil:
			return explain(c, err)
		}
		return withSession(c, func(s *session) error { return run(s, args) })
	}
}

// withSession calls run with a new session, and converts a failure into an *Error for Report.
func withSession(c *ucli.Context, run func(*session) error) error {
	s := &session{c: c, out: c.App.Writer, json: c.Bool("json"), screen: screenOf(c.App.Writer, os.Getenv)}
	defer s.close()
	if err := run(s); err != nil {
		return explain(c, err)
	}
	return nil
}

func (v *verb) run(s *session, args []string) error {
	if hasResult[admin.Backups](v) && len(args) == 1 && !strings.EqualFold(args[0], "release") {
		return s.listDestination(args[0])
	}
	op, command, err := v.buildCommand(s, args)
	if err != nil {
		return err
	}
	watch := v.watchable() && s.c.Bool("watch")
	switch {
	case watch && hasResult[admin.List[admin.Job]](v):
		return s.watch(op)
	case op.Name == "CODIS.IMPORT" && s.c.Bool("cut-over") && !s.c.Bool("dry-run") && !s.c.Bool("no-wait"):
		return s.cutOver(op, command)
	case op.Name == "CODIS.IMPORT":
		return s.showImport(op, command)
	case op.Do.Answer == reflect.TypeFor[admin.Planned]() && !s.c.Bool("dry-run") && !s.c.Bool("no-wait"):
		return s.submitAndFollow(op, command)
	case hasResult[admin.Rotation](v) && !s.c.Bool("no-wait"):
		return s.rotateAndFollow(op, command)
	case hasResult[admin.SiteChange](v) && !s.c.Bool("dry-run") && !s.c.Bool("no-wait"):
		return s.changeSitesAndFollow(op, command)
	case op.Name == "CODIS.GROUP" && slices.Contains([]string{"PROMOTE", "REPLACE", "RESYNC", "ATTACH"}, op.Sub) && s.c.Bool("force") && !s.c.Bool("dry-run") && !s.json:
		s.showLoss(op, command)
	case op.Sub == "WAIT":
		return s.waitFor(op, command, len(args) > 2)
	case watch:
		s.compact = true
		return s.repeat(func() error { return s.show(op, command) })
	}
	return s.show(op, command)
}

// buildCommand returns the operation that the command line selects, and the RESP command to send.
func (v *verb) buildCommand(s *session, args []string) (*admin.Operation, []string, error) {
	if v.forms[0].Do.Request == reflect.TypeFor[admin.RuleAdd]() && s.c.IsSet("prefix") && len(args) > 1 {
		args = slices.Insert(args, 1, "PREFIX") // accept "--prefix a b", like "PREFIX a b" in RESP
	}
	command := append([]string{v.forms[0].Name}, args...)
	for _, op := range v.forms {
		if sub := strings.ToLower(op.Sub); len(v.names) > 1 {
			command = slices.Insert(command, 1, op.Sub)
		} else if op.Flag && s.c.IsSet(sub) {
			command = slices.Insert(command, 1, op.Sub)
			if op.Args[0].Keyword == "" {
				command = slices.Insert(command, 2, s.c.String(sub))
			}
		}
	}
	op, rest, err := admin.Find(v.forms, command)
	if err != nil {
		return nil, nil, usagef("expected %s", cmp.Or(v.usage(), "no arguments"))
	}
	for i, a := range op.Args {
		if value := cmp.Or(fallback(op, a), map[bool]string{true: "0"}[a.Type == reflect.TypeFor[admin.Seconds]()]); value != "" && len(rest) == i {
			command, rest = append(command, value), append(rest, value)
		}
	}
	if _, err := op.Read(rest); errors.Is(err, &topology.Error{Code: "ERR"}) { // wrong number of arguments
		return nil, nil, usagef("expected %s", cmp.Or(v.usage(), "no arguments"))
	}
	if command, err = s.fill(op, command); err != nil {
		return nil, nil, err
	}
	for _, form := range v.forms {
		for _, a := range form.Args {
			own := slices.ContainsFunc(op.Args, func(b admin.Arg) bool { return b.Keyword == a.Keyword })
			if a.Keyword != "" && !own && s.c.IsSet(flagOf(a)) {
				return nil, nil, usagef("--%s applies only to %s", flagOf(a), v.grammar(form))
			}
		}
	}
	for _, a := range op.Args {
		if command, err = s.option(a, command); err != nil {
			return nil, nil, err
		}
	}
	return op, command, nil
}

// option appends an option to command if its flag is set.
func (s *session) option(a admin.Arg, command []string) ([]string, error) {
	name := flagOf(a)
	switch {
	case a.Keyword == "":
	case a.Type == reflect.TypeFor[*admin.Auth]():
		user, password := s.c.String(name+"-user"), s.c.String(name+"-password")
		if password == "" {
			if user != "" {
				return nil, usagef("--%s-user needs --%s-password", name, name)
			}
			return command, nil
		}
		password, err := s.secret(password)
		if command = append(command, a.Keyword); user != "" {
			command = append(command, user)
		}
		return append(command, password), err
	case a.Type == reflect.TypeFor[admin.Prefixes]():
		for _, prefix := range *s.c.Generic(name).(*repeated) {
			command = append(command, a.Keyword, prefix)
		}
		for _, digits := range *s.c.Generic(name + hexSuffix).(*repeated) {
			prefix, err := hex.DecodeString(digits)
			if err != nil {
				return nil, usagef("--%s takes pairs of hexadecimal digits, not %q", name+hexSuffix, digits)
			}
			command = append(command, a.Keyword, string(prefix))
		}
	case !s.c.IsSet(name):
	case a.Type == reflect.TypeFor[bool]():
		if s.c.Bool(name) {
			command = append(command, a.Keyword)
		}
	case a.Type == reflect.TypeFor[admin.Weights]():
		command = append(command, a.Keyword)
		for _, pair := range s.c.StringSlice(name) {
			gid, weight, ok := strings.Cut(strings.TrimSpace(pair), "=")
			if !ok {
				return nil, usagef("--%s takes GID=W, not %q", name, pair)
			}
			command = append(command, gid, weight)
		}
	default:
		command = append(command, a.Keyword, s.c.String(name))
	}
	return command, nil
}

// fill replaces arguments that refer to a file or to standard input with their contents.
func (s *session) fill(op *admin.Operation, command []string) (_ []string, err error) {
	last := len(command) - 1
	for _, a := range op.Args {
		switch a.Type {
		case reflect.TypeFor[admin.Document]():
			command[last], err = s.readText(command[last])
		case reflect.TypeFor[admin.Auth]():
			command[last], err = s.secret(command[last])
		case reflect.TypeFor[admin.Assignments]():
			for i := 3; i <= last && err == nil; i += 2 {
				if d, ok := topology.FindSetting(strings.ToLower(command[i-1])); ok && d.Secret {
					command[i], err = s.secret(command[i])
				}
			}
		}
	}
	return command, err
}
