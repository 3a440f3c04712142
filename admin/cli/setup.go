package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	ucli "github.com/urfave/cli/v2"

	"codis/admin/config"
	"codis/admin/internal/setup"
	"codis/admin/textfile"
	"codis/router/usertext"
)

// setupCommands returns `codis init` and `codis join`.
func setupCommands() []*ucli.Command {
	const common = "It writes the config file, starts the node, and waits until it is ready. On a machine that has a node,\n" +
		"it changes no file. It takes the options of codis start, but not their environment variables.\n\nExamples:\n"
	return []*ucli.Command{setupCommand(&ucli.Command{
		Name: "init", Usage: "Set up this machine as the first node of a new cluster",
		Description: "Generates the cluster secret and the passwords, schedules backups, and prints the command for the other\n" +
			"machines. Run it again on any member for a new token.\n" + common +
			"  codis init\n  codis init --addr 10.0.0.1 --site east\n  codis init --config test/codis.conf --addr 127.0.0.1",
	}, func(ctx context.Context, _ *session, r setup.Request, args []string) (setup.Result, error) {
		if len(args) > 0 {
			return setup.Result{}, usagef("expected no arguments")
		}
		return setup.Init(ctx, r)
	}), setupCommand(&ucli.Command{
		Name: "join", Usage: "Set up this machine as another node of a cluster", ArgsUsage: "TOKEN",
		Description: "TOKEN is printed by codis init; - reads it from standard input. The node receives the cluster secret and\n" +
			"the passwords over an encrypted connection.\n" + common + "  codis join TOKEN\n  codis join --site west - < token",
	}, func(ctx context.Context, s *session, r setup.Request, args []string) (setup.Result, error) {
		if len(args) != 1 {
			return setup.Result{}, usagef("expected the token that codis init prints")
		}
		token := args[0]
		if token == "-" {
			raw, err := s.readText(token)
			if err == nil {
				token, err = textfile.Decode([]byte(raw))
			}
			if err != nil {
				return setup.Result{}, err
			}
		}
		return setup.Join(ctx, r, token)
	})}
}

// setupCommand adds the flags, and an action that prints the result of run.
func setupCommand(c *ucli.Command, run func(context.Context, *session, setup.Request, []string) (setup.Result, error)) *ucli.Command {
	options := nodeOptionFlags(c.Name == "init")
	c.HideHelpCommand, c.OnUsageError = true, OnUsageError
	c.Flags = append([]ucli.Flag{
		&ucli.StringFlag{Name: config.FileFlag, EnvVars: []string{"CODIS_CONFIG"}, Value: systemConfig, Usage: "Write this config `FILE`; only the default one is run by systemd"},
		durationFlag("timeout", 2*time.Minute, "Fail if the node is not ready after this duration"),
		&ucli.BoolFlag{Name: "json", Usage: "Print the result as JSON"},
	}, options...)
	c.Action = func(c *ucli.Context) error {
		args, help, err := ParseArgs(c)
		if help {
			return ucli.ShowSubcommandHelp(c)
		} else if err != nil {
			return explain(c, err)
		}
		return withSession(c, func(s *session) error {
			r := setup.Request{Path: c.String(config.FileFlag), Progress: s.progress}
			for _, flag := range options {
				if name := flag.Names()[0]; c.IsSet(name) {
					r.Options = append(r.Options, config.Option{Name: name, Value: optionValue(c, flag)})
				}
			}
			ctx, cancel := context.WithTimeout(c.Context, c.Duration("timeout"))
			defer cancel()
			result, err := run(ctx, s, r, args)
			if err != nil {
				return err
			}
			return s.printSetup(result)
		})
	}
	return c
}

// nodeOptionFlags returns the flags of codis start that setup passes on. Only the first node chooses the passwords.
func nodeOptionFlags(first bool) (flags []ucli.Flag) {
	own := []string{config.FileFlag, "join", "bootstrap-expect", "secret", "secret-file", "token", "token-file", "reload-socket", "rejoin"}
	defaults := map[string]string{"id": "the host name", "addr": "this machine's address, port 19000", "dir": "/var/lib/codis, or data beside another --config",
		"servers": "3", "password": "generated", "admin-password": "generated", "admin-password-file": "generated"}
	for _, flag := range config.Flags() {
		name := flag.Names()[0]
		if slices.Contains(own, name) || strings.HasPrefix(name, "old-") || !first && strings.Contains(name, "password") {
			continue
		}
		switch f := flag.(type) {
		case *ucli.StringFlag:
			if f.Usage, _, _ = strings.Cut(f.Usage, " [$"); defaults[name] != "" {
				f.DefaultText = defaults[name]
			}
		case *ucli.BoolFlag:
			f.Usage, _, _ = strings.Cut(f.Usage, " [$")
		}
		flags = append(flags, flag)
	}
	return flags
}

func optionValue(c *ucli.Context, flag ucli.Flag) string {
	name := flag.Names()[0]
	if _, boolean := flag.(*ucli.BoolFlag); boolean {
		return map[bool]string{true: "yes", false: "no"}[c.Bool(name)]
	}
	return c.String(name)
}

func (s *session) printSetup(r setup.Result) error {
	if s.json {
		text, _ := json.Marshal(r) // cannot fail
		return s.printJSON(text)
	}
	host, port, _ := net.SplitHostPort(r.Addr)
	client := fmt.Sprintf(`REDISCLI_AUTH=$(sed -nE 's/^password ("(.*)"|(.*))$/\2\3/p' %s) redis-cli -h %s -p %s`, usertext.Shell(r.Config), host, port)
	if r.OnlyTLS {
		client += " --tls --cacert CA_FILE"
	}
	if r.NeedsCertificate {
		client += " --cert CERT_FILE --key KEY_FILE"
	}
	prefix, login := "", "the client password"
	if r.Config != systemConfig {
		prefix = "CODIS_CONFIG=" + usertext.Shell(r.Config) + " "
	}
	if r.AdminPasswordFile != "" {
		login = "the password in " + r.AdminPasswordFile
	}
	text := fmt.Sprintf("Node %s is ready. Nodes in the cluster: %d.\n\nClients connect to %s, with the password in %s:\n  %s\nThe dashboard is at %s, with %s.\n",
		r.Node, r.Nodes, r.Addr, r.Config, client, r.Dashboard, login)
	if r.Token != "" {
		text += "\nOn each other machine, run this within an hour. It grants full access, so keep it secret:\n  codis join " + usertext.Shell(append([]string{r.Token}, r.TLSFlags...)...) + "\n"
	}
	if r.Groups == 0 {
		text += "\nWhen all machines have joined, create the groups:\n  " + prefix + "codis scale --groups 3 --replicas 1\n"
	} else if r.Token == "" {
		text += "\nTo move servers to this machine, run:\n  " + prefix + "codis scale\n"
	}
	_, err := fmt.Fprint(s.out, terminalLines(text))
	return err
}
