package cli

import (
	"errors"
	"strings"
	"time"

	ucli "github.com/urfave/cli/v2"

	"codis/admin"
)

// okToStopCommand returns `codis node ok-to-stop`.
func okToStopCommand() *ucli.Command {
	return &ucli.Command{
		Name: "ok-to-stop", ArgsUsage: "[ID]", Usage: "Check whether a node's machine, or any one machine, may go down",
		Flags: append(commonFlags(defaultTimeout), &ucli.BoolFlag{Name: "wait", Usage: "Wait until it may; fail only if the leader is unreachable for --timeout"}),
		Description: "Exits with 1 if the quorum needs the node, or if one of its managed groups lacks other servers that are in sync.\n" +
			"To avoid a failover, also run codis node drain before you stop it.\n\nExamples:\n  codis node ok-to-stop\n  codis node ok-to-stop n2 --wait",
		HideHelpCommand: true, SkipFlagParsing: true, Action: sessionAction((*session).okToStop),
	}
}

// noticeTime is how long the check must pass, because the leader needs a probe to notice that another machine has just gone down.
const noticeTime = 2 * time.Second

func (s *session) okToStop(args []string) error {
	if len(args) > 1 {
		return usagef("expected at most one node ID")
	}
	led, risky := time.Now(), time.Now()
	text, err := poll(s, "CODIS.SERVERS", func(f admin.Fleet) ([]string, bool, error) {
		err := f.OKToStop(strings.Join(args, ""))
		if !errors.Is(err, admin.ErrStopUnknown) {
			led = time.Now()
		}
		if err != nil {
			risky = time.Now()
		} else if time.Since(risky) < noticeTime {
			return nil, false, nil
		}
		if err == nil || !s.c.Bool("wait") || errors.Is(err, admin.ErrNoSuchNode) || time.Since(led) > s.c.Duration("timeout") {
			return nil, true, err
		}
		return []string{err.Error()}, false, nil
	})
	switch {
	case s.interrupted():
		return errors.New("interrupted")
	case err != nil:
		return err
	case s.json:
		return s.printJSON(text)
	}
	return s.printLines("OK")
}
