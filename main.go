// Command codis runs a node of a Codis cluster (a RESP proxy and a Raft peer in one process) and administers such nodes.
//
// This file assembles the subcommands, cancels their context on a signal and maps errors to exit codes. Package admin/node
// implements the node.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"runtime"
	"runtime/debug"
	"syscall"
	"time"

	urfave "github.com/urfave/cli/v2"

	"codis/admin/cli"
	"codis/admin/config"
	"codis/admin/demo"
	"codis/admin/docs"
	"codis/admin/node"
	"codis/admin/recovery"
	"codis/admin/traffic"
	"codis/admin/transfer"
	"codis/raftstore"
)

func main() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	go func() { // runs until the process exits
		<-signals
		cancel()
		<-signals
		os.Exit(130)
	}()
	os.Exit(run(ctx, os.Args, os.Stdout, os.Stderr))
}

// errUsage is returned when the command line is invalid.
var errUsage = errors.New("invalid usage")

// run executes a command line and returns its exit code.
func run(ctx context.Context, args []string, out, errOut io.Writer) int {
	err := newApp(out, errOut).RunContext(ctx, args)
	for _, usage := range []error{errUsage, config.ErrInvalid, demo.ErrInvalid, recovery.ErrUsage, docs.ErrNoPage, traffic.ErrUsage, transfer.ErrUsage} {
		if errors.Is(err, usage) {
			err = &cli.Error{Command: "codis", Code: "USAGE", Err: err}
		}
	}
	code := cli.Report(errOut, err)
	if (errors.Is(err, raftstore.ErrRemoved) || errors.Is(err, raftstore.ErrLeftBehind)) && os.Getenv("INVOCATION_ID") != "" {
		return cli.ExitUsage // the unit does not restart after this code
	}
	if errors.Is(err, syscall.EROFS) && os.Getenv("INVOCATION_ID") != "" { // systemd sets the variable
		fmt.Fprintln(errOut, "The systemd unit makes most directories read-only. Create the directory for the unit's user, and add it to "+
			"ReadWritePaths with systemctl edit; see codis docs configuration")
	}
	return code
}

func newApp(out, errOut io.Writer) *urfave.App {
	badFlag := func(c *urfave.Context, err error, _ bool) error {
		return fmt.Errorf("%w: %w; see %s --help", errUsage, err, c.Command.HelpName)
	}
	app := &urfave.App{
		Name:      "codis",
		Usage:     "Redis sharding proxy with built-in Raft and automatic failover",
		Writer:    out,
		ErrWriter: errOut,
		// urfave/cli's built-in --version flag prints a different format than the version command.
		HideVersion: true,
		Flags:       []urfave.Flag{&urfave.BoolFlag{Name: "version", Aliases: []string{"v"}, Usage: "Print the version", DisableDefaultText: true}},
		// Disable the library's call to os.Exit: run chooses the exit code.
		ExitErrHandler: func(*urfave.Context, error) {},
		OnUsageError: func(_ *urfave.Context, err error, _ bool) error {
			return fmt.Errorf("%w: %w; put flags after the command; see codis --help", errUsage, err)
		},
		Action: func(c *urfave.Context) error {
			if c.Bool("version") {
				return versionCommand().Action(c)
			}
			if c.Args().Present() {
				return fmt.Errorf("%w: unknown command %q; see codis --help", errUsage, c.Args().First())
			}
			return urfave.ShowAppHelp(c)
		},
	}
	for _, c := range []*urfave.Command{config.Command(serve), demo.Command(), recovery.Command(), traffic.Command(), transfer.Command(), docs.Command(), versionCommand()} {
		c.OnUsageError = badFlag
		app.Commands = append(app.Commands, c)
	}
	app.Commands = append(app.Commands, cli.Commands()...)
	return app
}

// serve implements `codis start`.
func serve(ctx context.Context, cfg config.Config, c *urfave.Context) error {
	cfg.Version = versionText()
	out, file, err := cfg.LogOutput(c.App.ErrWriter)
	if err != nil {
		return err
	}
	log := cfg.Logger(config.NewLogQueue(out))
	hangUps := make(chan os.Signal, 1)
	signal.Notify(hangUps, syscall.SIGHUP)
	return node.Serve(ctx, cfg, node.Source{Signals: hangUps, Load: func() (config.Config, error) {
		changed, err := config.FromCLI(c)
		return changed, errors.Join(file.Reopen(), err)
	}}, log)
}

// release is the version of this source tree. TestVersionsAgree in admin/package lists the files that repeat it.
const release = "1.1.0"

// version replaces the reported version if the linker sets it.
var version string

func versionCommand() *urfave.Command {
	return &urfave.Command{
		Name:  "version",
		Usage: "Print the version",
		Action: func(c *urfave.Context) error {
			_, err := fmt.Fprintf(c.App.Writer, "codis %s %s %s/%s\n", versionText(), runtime.Version(), runtime.GOOS, runtime.GOARCH)
			return err
		},
	}
}

// versionText returns the version that this binary reports. A build from a Git checkout other than the release's tag appends the
// commit's time and hash, so that operators can tell such builds apart and package managers can order them.
func versionText() string {
	info, ok := debug.ReadBuildInfo()
	if version != "" || !ok || info.Main.Version == "v"+release {
		return cmp.Or(version, release)
	}
	settings := map[string]string{}
	for _, s := range info.Settings {
		settings[s.Key] = s.Value
	}
	committed, err := time.Parse(time.RFC3339, settings["vcs.time"])
	if err != nil { // built without Git
		return release
	}
	text := fmt.Sprintf("%s+%s.%.8s", release, committed.Format("20060102150405"), settings["vcs.revision"])
	if settings["vcs.modified"] == "true" {
		text += ".dirty"
	}
	return text
}
