package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	ucli "github.com/urfave/cli/v2"

	"codis/admin"
	"codis/admin/backup"
	"codis/admin/internal/bucket"
	"codis/admin/internal/setup"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/secure"
)

// backupCommands returns `codis backup`, `codis restore` and `codis rewind`, which connect to the Redis servers as well as to a node.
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
			"so run it on a node's host. DIR may also be s3://BUCKET/PREFIX. To let the cluster take backups,\n"+
			"set backup-to. See codis docs backup.", backup.Create)
	save.Flags = append([]ucli.Flag{
		&ucli.BoolFlag{Name: "verify", Usage: "Check the existing backup in DIR offline instead of creating one"},
		&ucli.StringFlag{Name: "at", Usage: "Save the data of `TIME` from the journal, without pausing writes: " + timeSyntax},
		&ucli.IntFlag{Name: "keep", DefaultText: "off", Usage: "Save to a new, dated subdirectory of DIR, then delete all but this cluster's newest `N` backups there, and the protected ones"},
	}, flags...)
	restore := command("restore", "Restore a backup onto a cluster without groups",
		"If the nodes run with --servers, this creates the servers, in the backup's layout by default. For\n"+
			"external servers, edit their addresses in DIR/cluster.json, or name new groups with --group.\n"+
			"Changing the groups needs room for a copy of the backup in TMPDIR. Files are checked first, and key\n"+
			"counts afterwards. A failed or interrupted restore rolls back. This process and the servers must\n"+
			"be able to connect to each other. An s3:// destination selects its newest backup, unless several\n"+
			"clusters share it; codis backups URL lists them. See codis docs backup.\n\n"+
			"Examples:\n  codis restore /backup/monday\n  codis restore s3://bucket/codis\n  codis restore /backup/monday --groups 6 --replicas 1", backup.Restore)
	restore.Flags = append([]ucli.Flag{
		&ucli.IntFlag{Name: "groups", DefaultText: "as in the backup", Usage: "Create `N` groups of managed servers"},
		&ucli.IntFlag{Name: "replicas", DefaultText: "as in the backup", Usage: "Create `N` managed replicas per group"},
		&ucli.IntFlag{Name: "databases", DefaultText: "as in the backup, or 16", Usage: "Give the managed servers `N` databases"},
		&ucli.GenericFlag{Name: "group", Value: new(groupList), Usage: "Restore onto the external group `MASTER[,REPLICA...]` instead of the backup's groups; repeat for each group"},
	}, flags...)
	return []*ucli.Command{save, restore, rewindCommand(flags)}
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
	c, err := s.backupConfig()
	if err != nil {
		return err
	}
	if s.c.IsSet("at") {
		if s.c.IsSet("keep") || s.c.Bool("verify") {
			return usagef("--at cannot be combined with --keep or --verify")
		}
		if c.At, err = parseMoment(s.c.String("at"), time.Now()); err != nil {
			return err
		}
	}
	if s.c.IsSet("keep") && (s.c.Int("keep") < 1 || s.c.Bool("verify")) {
		return usagef("--keep must be at least 1, and cannot be combined with --verify")
	}
	if s.c.Bool("verify") {
		do = backup.Verify
	}
	c.Dir, c.Keep, c.GroupCount, c.Databases = dir, s.c.Int("keep"), s.c.Int("groups"), s.c.Int("databases")
	if given, ok := s.c.Generic("group").(*groupList); ok {
		c.Groups = *given
	}
	if s.c.IsSet("replicas") {
		c.Replicas = new(s.c.Int("replicas"))
	}
	for _, flag := range []struct {
		name  string
		least int
	}{{"groups", 1}, {"replicas", 0}, {"databases", 1}} {
		switch {
		case !s.c.IsSet(flag.name):
		case s.c.Int(flag.name) < flag.least:
			return usagef("--%s must be at least %d", flag.name, flag.least)
		case c.Groups != nil:
			return usagef("--%s cannot be combined with --group, which names external servers", flag.name)
		}
	}
	s.loadBucketEnvironment(dir)
	ctx, stop := Interruptible(s.c.Context)
	defer stop()
	if s.replacesTimer(ctx, c) {
		return s.printLines("skipped, because the cluster takes its own backups; to stop this timer, run: systemctl disable --now codis-backup.timer")
	}
	notes, err := do(ctx, c)
	if err != nil {
		return err
	}
	if !s.json {
		return s.print(admin.Notes{Notes: notes}, nil)
	}
	text, err := json.Marshal(admin.Notes{Notes: notes})
	return errors.Join(err, s.printJSON(text))
}

// replacesTimer reports whether this is the packaged timer with its default directory, and the cluster's own schedule is working.
func (s *session) replacesTimer(ctx context.Context, c backup.Config) bool {
	if os.Getenv("INVOCATION_ID") == "" || c.Dir != setup.SystemBackups || c.Keep == 0 { // systemd sets the variable
		return false
	}
	var all admin.Backups
	text, err := c.Ask(ctx, "CODIS.BACKUPS")
	return err == nil && json.Unmarshal(text, &all) == nil && all.Next != nil && all.Error == "" && *all.Next <= time.Now().Add(26*time.Hour).UnixMilli()
}

func (s *session) printBackups(all admin.Backups) error {
	table := [][]string{{"WHEN", "WHERE", "NODE", "SIZE", "VERIFIED"}}
	for _, b := range all.Backups {
		verified := map[string]string{"verified": "yes", "gone": "its machine is gone"}[b.State]
		if b.State == "gone" && b.Node == "" {
			verified = "at a former backup-endpoint"
		}
		if b.Protected {
			verified += ", protected"
		}
		table = append(table, []string{timestamp(b.At), b.Location, string(b.Node), size(b.Bytes), verified})
	}
	lines := []string{"no backups are scheduled; see codis docs backup"}
	if all.Running != "" {
		lines = []string{fmt.Sprintf("node %s is taking a backup to %s", all.Running, all.To)}
	} else if all.Next != nil {
		lines = []string{fmt.Sprintf("the next backup to %s is due at %s", all.To, timestamp(*all.Next))}
	}
	if all.Error != "" {
		lines = append(lines, "the last one has failed: "+string(all.Error))
	}
	if len(all.Backups) == 0 {
		return s.printLines(lines...)
	}
	return errors.Join(s.printTable(table), s.printLines(append([]string{""}, lines...)...))
}

// listDestination prints the backups in a directory or bucket.
func (s *session) listDestination(location string) error {
	if s.c.Bool("watch") {
		return usagef("--watch cannot be combined with a directory or URL")
	}
	s.loadBucketEnvironment(location)
	list, err := backup.List(s.c.Context, backup.Config{Dir: location, Ask: s.asker()})
	switch {
	case err != nil:
		return err
	case s.json:
		text, err := json.Marshal(map[string]admin.List[backup.Listed]{"backups": list})
		return errors.Join(err, s.printJSON(text))
	case len(list) == 0:
		return s.printRaw(location + " holds no complete backup")
	}
	table := [][]string{{"WHEN", "WHERE", "KEYS", "SIZE", "CLUSTER", "NODES"}}
	for _, b := range list {
		row := []string{"", b.Location, "", "", b.ClusterID, strings.Join(b.Nodes[:min(3, len(b.Nodes))], ",")}
		if b.At != 0 {
			row[0], row[2], row[3] = timestamp(b.At), fmt.Sprint(b.Keys), size(&b.Bytes)
		}
		if table = append(table, row); b.Error != "" {
			s.progress("warning: cannot read " + b.String())
		}
	}
	return s.printTable(table)
}

// loadBucketEnvironment gives this process the local node's access to object storage, if a location is there.
func (s *session) loadBucketEnvironment(location string) {
	if !bucket.IsURL(location) {
		return
	}
	if err := bucket.LoadEnvironment(filepath.Join(filepath.Dir(cmp.Or(os.Getenv("CODIS_CONFIG"), systemConfig)), "s3.env")); err != nil {
		s.progress("warning: " + err.Error()) // the user may have other credentials
	}
}

// backupConfig returns the options with which to reach the nodes and the servers.
func (s *session) backupConfig() (backup.Config, error) {
	password, err := s.secret(s.c.String("server-password"))
	return backup.Config{
		Report: s.progress, Ask: s.asker(), Executable: s.c.String("redis-server"),
		Auth:  topology.Credentials{User: s.c.String("server-user"), Password: password},
		Files: secure.Files{CA: s.c.String("cacert"), Cert: s.c.String("cert"), Key: s.c.String("key")},
	}, err
}

// asker returns a backup.Config.Ask that reconnects after a failure, to another node if necessary.
func (s *session) asker() func(context.Context, ...string) ([]byte, error) {
	var mu sync.Mutex // guards s.client
	return func(ctx context.Context, command ...string) ([]byte, error) {
		op, _, err := admin.Find(operations(), command)
		if err != nil {
			return nil, err
		}
		mu.Lock()
		defer mu.Unlock()
		reply, err := s.sendContext(ctx, op, append([]string{"CODIS.JSON"}, command...)...)
		if err != nil && !errors.As(err, new(*resp.ServerError)) {
			s.close()
			s.client = nil
		}
		return reply.Str, err
	}
}
