// Package transfer implements `codis copy`, the command-line front end of package migrate/copier.
package transfer

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"strings"
	"sync"
	"time"

	urfave "github.com/urfave/cli/v2"

	"codis/admin/cli"
	"codis/migrate/copier"
	"codis/migrate/redis"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/secure"
)

// ErrUsage is returned for an invalid command line.
var ErrUsage = errors.New("invalid usage")

const about = `FROM and TO are each HOST:PORT or a redis:// or rediss:// URL of a redis-server, a Sentinel,
a Redis Cluster or a Codis node. TO defaults to CODIS_ADDR, or the local node.

The command copies all keys, expiries and functions, but no users, and then replicates new writes.
Press Enter, or pass --switch-over, to finish: it verifies the target, blocks writes on the source
(-NOREPLICAS), copies the last writes and exits. Then point the clients at TO.

If the switchover fails or is interrupted, the source accepts writes again. See codis docs codis3.

   codis copy 10.0.0.11:6379                                      # into the cluster
   codis copy 10.0.0.1:19000 redis://10.0.0.11 --switch-over      # out of it`

// Command returns `codis copy`.
func Command() *urfave.Command {
	return &urfave.Command{
		Name:        "copy",
		Usage:       "Copy all keys from any Redis into the cluster, or out of it, without stopping clients",
		ArgsUsage:   "FROM [TO]",
		Description: about,
		Flags: []urfave.Flag{
			&urfave.BoolFlag{Name: "switch-over", Usage: "Block writes on the source as soon as the copy is verified, then exit"},
			&urfave.BoolFlag{Name: "replace", Usage: "Allow a non-empty target, and overwrite its keys and functions with the same names"},
			&urfave.StringFlag{Name: "from-user", Usage: "Authenticate to the source as `USER`"},
			&urfave.StringFlag{Name: "from-password", EnvVars: []string{"CODIS_FROM_PASSWORD"}, Usage: "`PASSWORD` of the source"},
			&urfave.StringFlag{Name: "to-user", Usage: "Authenticate to the target as `USER`"},
			&urfave.StringFlag{Name: "to-password", EnvVars: []string{"CODIS_TO_PASSWORD"}, Usage: "`PASSWORD` of the target"},
			&urfave.StringFlag{Name: "server-user", Usage: "Authenticate as `USER` to the Redis servers behind a Sentinel or Codis nodes"},
			&urfave.StringFlag{Name: "server-password", EnvVars: []string{"CODIS_SERVER_PASSWORD"}, Usage: "`PASSWORD` of the Redis servers: the setting backend-password, or servers/password in the directory of a node with managed servers"},
			&urfave.BoolFlag{Name: "from-tls", Usage: "Connect to the source with TLS"},
			&urfave.BoolFlag{Name: "to-tls", Usage: "Connect to the target with TLS"},
			&urfave.BoolFlag{Name: "server-tls", Usage: "Connect with TLS to the Redis servers behind a Sentinel or Codis nodes"},
			&urfave.StringFlag{Name: "cacert", EnvVars: []string{"CODIS_TLS_CA_CERT_FILE"}, Usage: "Verify servers with the CA certificates in `FILE` instead of the system's"},
			&urfave.StringFlag{Name: "cert", EnvVars: []string{"CODIS_TLS_CERT_FILE"}, Usage: "Client certificate `FILE`"},
			&urfave.StringFlag{Name: "key", EnvVars: []string{"CODIS_TLS_KEY_FILE"}, Usage: "Private key `FILE` for --cert"},
			&urfave.StringFlag{Name: "addr", EnvVars: []string{"CODIS_ADDR"}, Value: "127.0.0.1:19000", Usage: "Copy to the node at `HOST:PORT` if TO is omitted"},
		},
		// ParseArgs also accepts flags after the addresses.
		SkipFlagParsing: true, HideHelpCommand: true,
		Action: action,
	}
}

func action(c *urfave.Context) error {
	args, help, err := cli.ParseArgs(c)
	if help {
		urfave.HelpPrinter(c.App.Writer, urfave.CommandHelpTemplate, c.Command)
		return nil
	}
	var cfg copier.Config
	if err == nil {
		cfg, err = configOf(c, args)
	}
	if err != nil {
		return fmt.Errorf("%w: %w; see codis copy --help", ErrUsage, err)
	}
	ctx, stop := cli.Interruptible(c.Context)
	defer stop()
	err = run(ctx, cfg, console{in: c.App.Reader, out: log.New(c.App.Writer, "", 0), immediate: c.Bool("switch-over")})
	switch {
	case err != nil && ctx.Err() != nil:
		return fmt.Errorf("interrupted without a switchover: %w; to retry, empty the target and copy again", err)
	case errors.Is(err, copier.ErrNotEmpty):
		return fmt.Errorf("%w; empty it, or pass --replace to overwrite keys and functions with the same names", err)
	case errors.Is(err, copier.ErrAgain), errors.Is(err, copier.ErrIncomplete):
		return fmt.Errorf("%w; keep the clients on the source, empty the target and copy again", err)
	}
	return err
}

func configOf(c *urfave.Context, args []string) (cfg copier.Config, err error) {
	if len(args) == 1 {
		nodes, err := cli.NodeAddrs(c)
		if err != nil {
			return cfg, err
		}
		node, _, _ := strings.Cut(nodes, ",")
		args = append(args, node)
	}
	if len(args) != 2 {
		return cfg, errors.New("expected FROM [TO]")
	}
	access := func(who string) redis.Target {
		return redis.Target{Auth: topology.Credentials{User: c.String(who + "-user"), Password: c.String(who + "-password")}, TLS: secure.Client{
			On: c.Bool(who + "-tls"), Files: secure.Files{CA: c.String("cacert"), Cert: c.String("cert"), Key: c.String("key")},
		}}
	}
	cfg.Replace, cfg.From.Servers, cfg.To.Servers = c.Bool("replace"), access("server"), access("server")
	if cfg.From.Entry, err = withAddress(access("from"), args[0]); err != nil {
		return cfg, fmt.Errorf("FROM: %w", err)
	}
	if cfg.To.Entry, err = withAddress(access("to"), args[1]); err != nil {
		return cfg, fmt.Errorf("TO: %w", err)
	}
	return cfg, nil
}

// console is the operator's terminal.
type console struct {
	in  io.Reader
	out *log.Logger // serializes progress and warnings
	// immediate selects a switchover without waiting for Enter.
	immediate bool
}

func run(ctx context.Context, cfg copier.Config, t console) error {
	cfg.Report = func(text string) { t.out.Print(text) }
	c, err := copier.Open(ctx, cfg)
	if e, ok := errors.AsType[*redis.Error](err); ok && errors.Is(e, redis.ErrAuth) {
		e.Hint = "pass it with --from-password, --to-password or --server-password"
		return e
	}
	if err != nil {
		return err
	}
	defer c.Close()
	from, to := cfg.From.Entry.Addr, cfg.To.Entry.Addr
	t.out.Printf("from %s at %s (%s) to %s at %s", c.From().Kind, from, strings.Join(c.From().Masters, ", "), c.To().Kind, to)
	if c.From().ScriptsWrite {
		t.out.Printf("warning: stop clients that use scripts (EVAL) before you switch over: %s is older than Redis 7, where scripts bypass the write block", from)
	}
	switchOver := make(chan struct{})
	if t.immediate {
		close(switchOver)
	} else {
		go func() { // exits with the process: a read of standard input cannot be cancelled
			if _, err := bufio.NewReader(t.in).ReadString('\n'); err == nil {
				close(switchOver)
			}
		}()
	}
	ctx, stop := context.WithCancel(ctx)
	var reporter sync.WaitGroup
	reporter.Go(func() { reportProgress(ctx, t, c) })
	fenced, err := c.Run(ctx, switchOver)
	stop()
	reporter.Wait()
	if err != nil {
		return err
	}
	t.out.Printf("Copied and verified %d keys. %s has rejected writes for %d ms: point the clients at %s.\nTo make the source writable again:\n%s",
		c.Progress().Copied, from, fenced.Milliseconds(), to, c.UndoCommands())
	return nil
}

// reportProgress periodically prints the progress of the copy if it has changed.
func reportProgress(ctx context.Context, t console, c *copier.Copier) {
	last := ""
	backoff := period.Backoff{Min: time.Second, Max: 10 * time.Second}
	for period.Sleep(ctx, backoff.Next()) == nil {
		if text := textOf(c.Progress(), t.immediate); text != last {
			t.out.Print(text)
			last = text
		}
	}
}

func textOf(p copier.Progress, immediate bool) (text string) {
	switch {
	case p.Verifying:
		return fmt.Sprintf("verified %d of %d keys", p.Copied, p.Total)
	case !p.InStep:
		text = fmt.Sprintf("copied %d of %d keys", p.Copied, p.Total)
	case p.Behind > 0:
		text = fmt.Sprintf("initial copy done, %d changed keys pending", p.Behind)
	default:
		text = "in sync"
	}
	if p.InStep && !immediate {
		text += "; press Enter to switch over"
	}
	if p.Waits != "" {
		text += "; waiting: " + p.Waits
	}
	return text
}
