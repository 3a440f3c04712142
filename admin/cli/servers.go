package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	ucli "github.com/urfave/cli/v2"

	"codis/admin"
	"codis/admin/config"
	"codis/admin/fleet"
	"codis/admin/fleet/supervisor"
)

// serverCommands returns the subcommands of `codis server` that are not operations.
func serverCommands() []*ucli.Command {
	return []*ucli.Command{
		serverCommand(&ucli.Command{
			Name: "wait", Usage: "Wait until the desired layout is reached and all replicas are in sync", Flags: commonFlags(defaultTimeout),
			Description: "Fails if a running scale or restart fails meanwhile.\n\nExamples:\n  codis server wait",
		}, (*session).awaitSettled),
		serverCommand(&ucli.Command{
			Name: "stop", Usage: "Shut down this machine's managed servers cleanly",
			Flags: localFlags(durationFlag("timeout", 5*time.Minute, "Fail if a server is still running after this duration")),
			Description: "Works whether or not the node is running. The servers stay down until codis server start or the node's next start.\n" +
				"To avoid a failover, run codis node drain first.\n\nExamples:\n  codis server stop --dir /var/lib/codis",
		}, (*session).stopServers),
		serverCommand(&ucli.Command{
			Name: "start", Usage: "Let this machine's node start its servers again after codis server stop", Flags: localFlags(),
			Description: "Examples:\n  codis server start --dir /var/lib/codis",
		}, (*session).resumeServers),
	}
}

// localFlags returns the flags of a command that works on this machine's data directory.
func localFlags(more ...ucli.Flag) []ucli.Flag {
	return append([]ucli.Flag{
		&ucli.StringFlag{Name: "dir", Usage: "The node's data directory, as for codis start [$CODIS_DIR]"},
		&ucli.StringFlag{Name: config.FileFlag, Usage: "Read the directory from the node's config `FILE` [$CODIS_CONFIG]"},
	}, more...)
}

func serverCommand(command *ucli.Command, run func(*session) error) *ucli.Command {
	command.HideHelpCommand, command.OnUsageError = true, OnUsageError
	command.Action = func(c *ucli.Context) error {
		if c.Args().Present() {
			return explain(c, usagef("expected no arguments"))
		}
		return withSession(c, run)
	}
	return command
}

func (s *session) nodeConfig() (config.Config, error) {
	return config.Load(config.Sources{Getenv: os.LookupEnv, Flag: func(name string) (string, bool) { return s.c.String(name), s.c.IsSet(name) }})
}

func (s *session) nodeDir() (string, error) {
	cfg, err := s.nodeConfig()
	if err != nil {
		return "", err
	}
	return cfg.Dir, checkNodeDir(cfg.Dir)
}

// checkNodeDir verifies that dir is a node's data directory, so that a wrong path is not mistaken for a node without servers.
func checkNodeDir(dir string) error {
	for _, path := range []string{supervisor.Root(dir), filepath.Join(dir, "node.db")} {
		if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return fmt.Errorf("%s is not a node's data directory; pass the node's --dir, or its config file, such as --config %s", dir, systemConfig)
}

func (s *session) stopServers() error {
	dir, err := s.nodeDir()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(s.c.Context, s.c.Duration("timeout"))
	defer cancel()
	count, err := supervisor.Stop(ctx, dir)
	if err != nil {
		return err
	}
	return s.printLines(fmt.Sprintf("servers stopped in %s: %d", dir, count))
}

func (s *session) resumeServers() error {
	dir, err := s.nodeDir()
	if err == nil {
		err = supervisor.Resume(dir)
	}
	if err != nil {
		return err
	}
	return s.printLines("OK")
}

// submitAndFollow starts a task or drain, and shows its progress until it ends.
func (s *session) submitAndFollow(op *admin.Operation, args []string) error {
	var p admin.Planned
	if _, err := s.queryJSON(op, args, &p); err != nil {
		return err
	}
	s.warnOf(p)
	return s.follow(func(f admin.Fleet) (bool, error) {
		if p.Task != nil {
			return taskEnded(f, *p.Task)
		}
		at := slices.IndexFunc(f.Machines, func(m admin.Machine) bool { return m.Node == args[2] && m.Drain != "" })
		switch {
		case at < 0:
			return true, fmt.Errorf("the drain of node %s was ended before it completed", args[2])
		case !f.Machines[at].Drained && s.c.Bool("force") && len(f.Blocked) > 0 && len(f.Activity) == 0:
			return true, fmt.Errorf("node %s is only partly drained: %s", args[2], f.Blocked[0])
		}
		return f.Machines[at].Drained, nil
	})
}

func (s *session) warnOf(p admin.Planned) {
	for _, note := range p.Notes {
		s.progress(toCLISyntax(note))
	}
}

func taskEnded(f admin.Fleet, id uint64) (bool, error) {
	switch t := f.Task; {
	case t == nil || t.ID < id || t.ID == id && t.State == "running":
		return false, nil
	case t.ID > id:
		return true, errors.New("another task has started; codis history shows how this one ended")
	case t.State != "done":
		return true, errors.New(taskLine(t))
	}
	return true, nil
}

func taskLine(t *admin.Task) string {
	return strings.TrimSuffix(fmt.Sprintf("%s %s: %s", t.Kind, t.State, t.Reason), ": ")
}

func (s *session) awaitSettled() error {
	var task uint64
	return s.follow(func(f admin.Fleet) (bool, error) {
		if f.Task != nil && (f.Task.State == "running" || f.Task.ID == task) {
			task = f.Task.ID
			if _, err := taskEnded(f, task); err != nil {
				return true, err
			}
		}
		return f.Settled, nil
	})
}

// follow prints the fleet's activity until ended returns true, and then the servers.
func (s *session) follow(ended func(admin.Fleet) (bool, error)) error {
	var last admin.Fleet
	text, err := poll(s, "CODIS.SERVERS", func(f admin.Fleet) (lines []string, done bool, err error) {
		if last = f; !f.Live {
			return append([]string{waitingForLeader}, f.Blocked...), false, nil
		}
		if lines = slices.Concat(f.Activity, f.Blocked); slices.Contains(lines, fleet.Updating) {
			lines = nil
		} else if lines == nil {
			lines = []string{}
		}
		done, err = ended(f)
		return lines, done, err
	})
	switch {
	case err != nil:
		return err
	case s.json:
		return s.printJSON(text)
	}
	return s.printTable(serverTable(last), "ZONE", "PID")
}

func (s *session) printPlanned(p admin.Planned) error {
	s.warnOf(p)
	switch {
	case !s.c.Bool("dry-run"):
		return s.printLines("OK", "codis servers shows the progress, and codis server wait waits for the end")
	case len(p.Steps) == 0:
		return s.printLines("nothing to do")
	}
	return s.printLines(p.Steps...)
}

func (s *session) printFleet(f admin.Fleet) error {
	if len(f.Machines) == 0 && f.Live {
		return s.printLines("no node runs with --servers; codis groups lists external servers")
	}
	lines := []string{"", fmt.Sprintf("groups: %d, replicas per managed group: %d", f.Groups, f.Replicas)}
	if !f.Live {
		lines = append(lines, "the leader is unreachable, so the state of the nodes is unknown")
	}
	if f.Task != nil {
		lines = append(lines, taskLine(f.Task))
	}
	for _, m := range f.Machines {
		if m.Problem != "" {
			lines = append(lines, fmt.Sprintf("node %s: %s", m.Node, m.Problem))
		}
		for _, server := range m.Servers {
			if server.Trouble != "" {
				lines = append(lines, fmt.Sprintf("server %s: %s", server.Addr, server.Trouble))
			}
			if server.Error != "" && server.Error != m.Problem {
				lines = append(lines, fmt.Sprintf("server %s: %s", server.Addr, server.Error))
			}
		}
	}
	return errors.Join(s.printTable(serverTable(f), "ZONE", "PID"), s.printLines(slices.Concat(lines, f.Activity, f.Blocked)...))
}

func serverTable(f admin.Fleet) [][]string {
	table := [][]string{{"NODE", "ZONE", "STATUS", "USED", "SERVER", "GROUP", "ROLE", "STATE", "VERSION", "PID"}}
	var sites []string
	for _, m := range f.Machines {
		sites = append(sites, slices.Repeat([]string{m.Site}, max(1, len(m.Servers)))...)
		status, used := "up", fmt.Sprintf("%d/%d", len(m.Servers), m.Capacity)
		switch {
		case !f.Live:
			status, used = "", ""
		case !m.Up:
			status, used = "down", ""
		case m.Drained:
			status = "drained"
		case m.Drain != "":
			status = "draining"
		}
		if len(m.Servers) == 0 {
			table = append(table, []string{m.Node, m.Zone, status, used, "", "", "", "", string(m.Version), ""})
		}
		for _, v := range m.Servers {
			if v.Trouble != "" && v.State == "ready" {
				v.State = "sick"
			}
			table = append(table, []string{m.Node, m.Zone, status, used, v.Addr, fmt.Sprint(v.Group), string(v.Role), v.State, string(v.Version), optional(v.PID)})
		}
	}
	return withSites(table, sites)
}
