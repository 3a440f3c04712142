package cli

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	ucli "github.com/urfave/cli/v2"

	"codis/admin/backup"
	"codis/router/resp"
)

// rewindCommand returns `codis rewind`. It takes the flags with which a backup connects to the servers.
func rewindCommand(connection []ucli.Flag) *ucli.Command {
	return &ucli.Command{
		Name: "rewind", Category: "operations", Usage: "Restore keys of the running cluster to an earlier time, or from a backup or kept copy",
		Description: "It first shows how many keys it would create, overwrite and delete, and asks. Clients keep working. It needs the\n" +
			"admin role, and room for the restored keys in TMPDIR. codis journal shows how far back it can go. See codis docs rewind.\n\n" +
			"Examples:\n  codis rewind --to 2026-03-01T14:02:10Z --missing --yes\n  codis rewind --to 10m --match 'order:*' --db 1 --replace\n" +
			"  codis rewind --from /backup/monday --match 'user:42:*' --missing",
		Flags: append([]ucli.Flag{
			&ucli.GenericFlag{Name: "to", Value: new(repeated), Usage: "Restore the state of `TIME`: " + timeSyntax},
			&ucli.GenericFlag{Name: "from", Value: new(repeated), Usage: "Restore the state in the backup or kept copy `DIR`, which may be an s3:// URL, or in the kept copy with this ID; an s3:// destination selects this cluster's newest backup"},
			&ucli.GenericFlag{Name: "match", Value: new(repeated), DefaultText: "all", Usage: "Restore only the keys that match `PATTERN`, as in SCAN"},
			&ucli.GenericFlag{Name: "db", Value: new(repeated), DefaultText: "all", Usage: "Restore only database `N`"},
			&ucli.BoolFlag{Name: "missing", DisableDefaultText: true, Usage: "Create the keys that are missing, and change no existing key (the default)"},
			&ucli.BoolFlag{Name: "replace", DisableDefaultText: true, Usage: "Also overwrite the keys that have changed since"},
			&ucli.BoolFlag{Name: "exact", DisableDefaultText: true, Usage: "Also overwrite changed keys, and delete those that were created since"},
			&ucli.BoolFlag{Name: "make-room", DisableDefaultText: true, Usage: "Let a full cache evict other keys; with --exact, delete the newer keys first"},
			&ucli.BoolFlag{Name: "yes", Usage: "Make the changes without asking"},
			&ucli.BoolFlag{Name: "dry-run", Usage: "Show the changes without making them"},
			&ucli.StringFlag{Name: "redis-server", Usage: "With --from, load the files into the server `FILE` on this machine instead of on a node"},
		}, connection...),
		SkipFlagParsing: true, HideHelpCommand: true,
		Action: sessionAction((*session).rewind),
	}
}

var errDryRun = errors.New("dry run")

func (s *session) rewind(args []string) error {
	c, err := s.backupConfig()
	if err != nil {
		return err
	}
	r, err := s.rewinding(args, &c)
	if err != nil {
		return err
	}
	s.loadBucketEnvironment(r.From)
	ctx, stop := Interruptible(s.c.Context)
	defer stop()
	r.Nodes = func(ctx context.Context) (resp.ClientOptions, error) {
		client, err := s.dial(ctx)
		if err != nil {
			return resp.ClientOptions{}, err
		}
		defer client.Close()
		return s.clientOptions(client.Addr()), nil
	}
	r.Confirm = func(preview backup.Rewound) error { return s.confirmRewind(ctx, preview, c.At) }
	result, err := backup.Rewind(ctx, c, r)
	switch {
	case err != nil && !errors.Is(err, errDryRun):
		return err
	case s.json:
		text, err := json.Marshal(result)
		return errors.Join(err, s.printJSON(text))
	case !result.Applied:
		return nil
	case result.Changes() == 0:
		return s.printRaw("OK: no key needed a change")
	}
	lines := append([]string{fmt.Sprintf("OK: keys created %d, overwritten %d, deleted %d", result.Create.Count, result.Overwrite.Count, result.Delete.Count)}, result.Warnings...)
	if result.Undo == "" {
		return s.printRaw(append(lines, "The cluster has no complete journal, so this cannot be undone.")...)
	}
	return s.printRaw(append(lines, "To undo this, and all later writes to the selected keys, run:", "  "+result.Undo)...)
}

// rewinding returns the options of the command line, and sets the time in c.
func (s *session) rewinding(args []string, c *backup.Config) (r backup.Rewinding, err error) {
	given := map[string]string{}
	for _, name := range []string{"to", "from", "match", "db"} {
		for i, value := range *s.c.Generic(name).(*repeated) {
			if given[name] = value; i > 0 || value == "" {
				return r, usagef("--%s must have a value, and can be given only once", name)
			}
		}
	}
	r.From, r.Match, r.Mode, r.MakeRoom = given["from"], given["match"], backup.ModeMissing, s.c.Bool("make-room")
	modes := 0
	for _, mode := range []backup.Mode{backup.ModeMissing, backup.ModeReplace, backup.ModeExact} {
		if s.c.Bool(string(mode)) {
			r.Mode, modes = mode, modes+1
		}
	}
	switch {
	case len(args) > 0:
		return r, usagef("unexpected argument %q; quote a pattern, and a time that has spaces", args[0])
	case (given["to"] == "") == (r.From == ""):
		return r, usagef("expected either --to TIME or --from DIR")
	case modes > 1:
		return r, usagef("--missing, --replace and --exact exclude each other")
	}
	if text := given["db"]; text != "" {
		db, err := strconv.Atoi(text)
		if r.DB = &db; err != nil || db < 0 {
			return r, usagef("--db takes the number of a database, not %q", text)
		}
	}
	if r.From == "" {
		c.At, err = parseMoment(given["to"], time.Now())
	}
	return r, err
}

// confirmRewind prints the preview, and returns nil if the changes should be made.
func (s *session) confirmRewind(ctx context.Context, p backup.Rewound, at time.Time) error {
	title := "Rewind from " + p.Source
	if !at.IsZero() {
		title = fmt.Sprintf("Rewind to %s (%s, %v ago)", p.Source, at.Local().Format("2006-01-02 15:04:05 MST"), time.Since(at).Round(time.Second))
	}
	row := func(name string, n int64, note string) string {
		return strings.TrimRight(fmt.Sprintf("  %-9s %9d  %s", name, n, note), " ")
	}
	lines := append([]string{title,
		row("create", p.Create.Count, strings.Join(p.Create.Examples, ", ")),
		row("overwrite", p.Overwrite.Count, strings.Join(p.Overwrite.Examples, ", ")),
		row("delete", p.Delete.Count, strings.Join(p.Delete.Examples, ", ")),
		row("keep", p.Unchanged, ""), row("expired", p.Expired, ""),
	}, p.Warnings...)
	asks := !s.c.Bool("yes") && !s.c.Bool("dry-run") && p.Changes() > 0
	if s.json && asks {
		s.progress(strings.Join(lines, "\n"))
	} else if !s.json {
		if err := s.printRaw(lines...); err != nil {
			return err
		}
	}
	if s.c.Bool("dry-run") {
		return errDryRun
	} else if !asks {
		return nil
	}
	s.progress("Make these changes? [y/N]")
	answer := make(chan string, 1)
	go func() { // a read from standard input cannot be interrupted, so this may outlive the command
		line, _ := bufio.NewReader(s.c.App.Reader).ReadString('\n')
		answer <- strings.ToLower(strings.TrimSpace(line))
	}()
	select {
	case line := <-answer:
		if line == "y" || line == "yes" {
			return nil
		}
	case <-ctx.Done():
	}
	return errors.New("nothing was changed; pass --yes to make the changes without a question")
}

// printRaw prints lines that hold users' text, without translating command syntax in them.
func (s *session) printRaw(lines ...string) error {
	_, err := fmt.Fprintln(s.out, terminalLines(strings.Join(lines, "\n")))
	return err
}
