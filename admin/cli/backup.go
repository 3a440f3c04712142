package cli

import (
	"context"
	"encoding/json"
	"errors"
	"strings"

	ucli "github.com/urfave/cli/v2"

	"codis/admin"
	"codis/admin/backup"
	"codis/raftstore/topology"
)

// backupCommands returns `codis backup` and `codis restore`, which connect to the Redis servers as well as to a node.
func backupCommands() []*ucli.Command {
	flags := append([]ucli.Flag{
		&ucli.StringFlag{Name: "server-user", Usage: "Authenticate to the Redis servers as `USER`"},
		&ucli.StringFlag{Name: "server-password", EnvVars: []string{"CODIS_SERVER_PASSWORD"}, Usage: "`PASSWORD` of external Redis servers (setting backend-password); - reads standard input"},
	}, commonFlags(scanTimeout)...)
	command := func(name, usage, about string, do func(context.Context, backup.Config) ([]string, error)) *ucli.Command {
		return &ucli.Command{
			Name: name, Category: "operations", Usage: usage, ArgsUsage: "DIR", Description: about, Flags: flags,
			SkipFlagParsing: true, HideHelpCommand: true,
			Action: sessionAction(func(s *session, args []string) error {
				if len(args) != 1 {
					return usagef("expected DIR")
				}
				return s.backup(args[0], do)
			}),
		}
	}
	save := command("backup", "Save a point-in-time snapshot of the whole cluster to a directory, or verify one",
		"DIR must be new or empty, and its parent must exist. It receives one RDB file per group,\n"+
			"cluster.json, manifest.json (sizes, checksums, key counts) and, if there are users, users.json.\n"+
			"Writes pause for a fraction of a second. This command connects to the Redis servers directly,\n"+
			"so run it on a node's host. See codis docs backup.", backup.Create)
	save.Flags = append([]ucli.Flag{
		&ucli.BoolFlag{Name: "verify", Usage: "Check the existing backup in DIR offline instead of creating one"},
		&ucli.IntFlag{Name: "keep", DefaultText: "off", Usage: "Save to a new, dated subdirectory of DIR, then delete all but this cluster's newest `N` backups there"},
	}, flags...)
	restore := command("restore", "Restore a backup onto empty Redis servers and a cluster without groups",
		"Edit DIR/cluster.json if the server addresses have changed, or name any number of new groups with\n"+
			"--group, which needs room for a copy of the backup in TMPDIR. Files and servers are checked first,\n"+
			"and key counts are compared afterwards. A failed or interrupted restore rolls back. The servers\n"+
			"connect to this process, so run it on a node's host. See codis docs backup.", backup.Restore)
	restore.Flags = append([]ucli.Flag{&ucli.GenericFlag{Name: "group", Value: new(groupList),
		Usage: "Restore onto the group `MASTER[,REPLICA...]` instead of the backup's groups; repeat for each group"}}, flags...)
	return []*ucli.Command{save, restore}
}

// groupList collects the values of a repeated --group.
type groupList [][]string

func (g *groupList) String() string { return "" }

func (g *groupList) Set(value string) error {
	*g = append(*g, strings.Fields(strings.ReplaceAll(value, ",", " ")))
	return nil
}

// backup runs a backup, a verification or a restore, and prints its notes.
func (s *session) backup(dir string, do func(context.Context, backup.Config) ([]string, error)) error {
	password, err := s.secret(s.c.String("server-password"))
	if err != nil {
		return err
	}
	if s.c.IsSet("keep") && (s.c.Int("keep") < 1 || s.c.Bool("verify")) {
		return usagef("--keep must be at least 1, and cannot be combined with --verify")
	}
	if s.c.Bool("verify") {
		do = backup.Verify
	}
	var groups groupList
	if given, ok := s.c.Generic("group").(*groupList); ok {
		groups = *given
	}
	ctx, stop := Interruptible(s.c.Context)
	defer stop()
	notes, err := do(ctx, backup.Config{
		Report: s.progress, Groups: groups, Keep: s.c.Int("keep"),
		Dir: dir, Auth: topology.Credentials{User: s.c.String("server-user"), Password: password},
		Ask: func(ctx context.Context, command ...string) ([]byte, error) {
			op, _, err := admin.Find(operations(), command)
			if err != nil {
				return nil, err
			}
			reply, err := s.sendContext(ctx, op, append([]string{"CODIS.JSON"}, command...)...)
			return reply.Str, err
		},
	})
	if err != nil {
		return err
	}
	if !s.json {
		return s.print(admin.Notes{Notes: notes}, nil)
	}
	text, err := json.Marshal(admin.Notes{Notes: notes})
	return errors.Join(err, s.printJSON(text))
}
