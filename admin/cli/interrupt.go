package cli

import (
	"context"
	"os"
	"os/signal"
	"syscall"
)

// Interruptible is for commands that must roll back before they exit. It turns SIGHUP and SIGQUIT
// into a cancellation, as the main package does with SIGINT and SIGTERM. It also keeps a closed
// output pipe from killing the process.
func Interruptible(ctx context.Context) (context.Context, context.CancelFunc) {
	signals := []os.Signal{syscall.SIGQUIT}
	if !signal.Ignored(syscall.SIGHUP) { // respect nohup
		signals = append(signals, syscall.SIGHUP)
	}
	ctx, stop := signal.NotifyContext(ctx, signals...)
	pipes := make(chan os.Signal, 1)
	signal.Notify(pipes, syscall.SIGPIPE)
	return ctx, func() {
		signal.Stop(pipes)
		stop()
	}
}
