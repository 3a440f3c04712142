package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	ucli "github.com/urfave/cli/v2"

	"codis/admin/config"
	"codis/admin/internal/reload"
)

// reloadCommand returns `codis node reload`.
func reloadCommand() *ucli.Command {
	return serverCommand(&ucli.Command{
		Name: "reload", Usage: "Reload the passwords and certificates of this machine's node, and report the result",
		Flags: []ucli.Flag{
			&ucli.StringFlag{Name: "reload-socket", EnvVars: []string{"CODIS_RELOAD_SOCKET"}, Usage: "The node's reload socket, as for codis start"},
			&ucli.StringFlag{Name: config.FileFlag, Usage: "Read the socket's path from the node's config `FILE` [$CODIS_CONFIG]"},
			&ucli.IntFlag{Name: "pid", DefaultText: "none", Usage: "Send SIGHUP to this process if nothing listens on the socket, as with a node of an earlier version"},
			durationFlag("timeout", time.Minute, "Fail if the node has not replied after this duration"),
		},
		Description: "Does the same as SIGHUP, but waits, and fails with the cause if the node rejects the new configuration.\n" +
			"systemctl reload codis runs this command.\n\nExamples:\n  codis node reload --reload-socket /run/codis/reload.sock",
	}, (*session).reloadNode)
}

func (s *session) reloadNode() error {
	path := s.c.String("reload-socket")
	if path == "" { // otherwise leave the config file to the node, so that it reports an invalid one
		cfg, err := s.nodeConfig()
		if err != nil {
			return err
		}
		if path = cfg.ReloadSocket; path == "" {
			return usagef("pass the node's --reload-socket; under systemd, run systemctl reload codis")
		}
	}
	ctx, cancel := context.WithTimeout(s.c.Context, s.c.Duration("timeout"))
	defer cancel()
	err := reload.Request(ctx, path)
	if pid := s.c.Int("pid"); errors.Is(err, reload.ErrNoListener) && pid > 0 {
		process, err := os.FindProcess(pid)
		if err == nil {
			err = process.Signal(syscall.SIGHUP)
		}
		if err != nil {
			return fmt.Errorf("send SIGHUP to process %d: %w", pid, err)
		}
		return s.printLines(fmt.Sprintf("sent SIGHUP to process %d, which has no reload socket; its log shows the result", pid))
	}
	if err != nil {
		return err
	}
	return s.printLines("OK")
}
