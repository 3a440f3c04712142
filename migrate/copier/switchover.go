package copier

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"codis/migrate/fence"
	"codis/migrate/internal/catchup"
	"codis/migrate/stream"
	"codis/migrate/writefence"
)

const (
	// drainLimit bounds the time to copy the last writes while the source is fenced.
	drainLimit = 30 * time.Second

	manualSwitchover = "stop the source's clients, wait until the copy is in sync, and then interrupt it"
)

// finish fences the source, copies the remaining writes and checks the result. It lifts the fence
// if anything fails.
func (c *Copier) finish(ctx context.Context) (fenced time.Duration, err error) {
	c.fences = nil
	for _, t := range c.from.masters() {
		fence, err := writefence.Prepare(ctx, t)
		if err != nil {
			return 0, fmt.Errorf("%w; %s", err, manualSwitchover)
		}
		c.fences = append(c.fences, fence)
	}
	c.cfg.Report("Blocking writes on the source. If this process is killed, undo that with:\n" + c.UndoCommands())
	began := time.Now()
	if err = c.whileFenced(ctx); err == nil {
		return time.Since(began), nil
	}
	var stuck error
	for _, fence := range c.fences {
		stuck = errors.Join(stuck, fence.Lift(ctx))
	}
	if stuck == nil {
		c.cfg.Report("The switchover was rolled back: the source's settings are restored.")
	}
	return 0, errors.Join(err, stuck)
}

// UndoCommands returns the shell commands, one line per master, that make the source accept
// writes again after a switchover.
func (c *Copier) UndoCommands() string {
	var lines []string
	for _, fence := range c.fences {
		lines = append(lines, "  "+fence.UndoCommand())
	}
	return strings.Join(lines, "\n")
}

func (c *Copier) whileFenced(ctx context.Context) error {
	for _, fence := range c.fences {
		if err := fence.Raise(ctx); err != nil {
			return err
		}
	}
	if err := c.drain(ctx); err != nil {
		return err
	}
	if err := c.copyFunctions(ctx); err != nil {
		return err
	}
	if agree, err := c.countsAgree(ctx); err != nil {
		return err
	} else if !agree {
		if err := c.verify(ctx); err != nil {
			return err
		}
		if err := c.drain(ctx); err != nil {
			return err
		}
	}
	if err := c.refresh(ctx); err != nil {
		return err
	}
	if err := c.monitor.awaitReplicas(ctx); err != nil {
		return err
	}
	if addr := c.monitor.restarted; addr != "" {
		return fmt.Errorf("%w: target master %s restarted or failed over during the switchover", ErrAgain, addr)
	}
	for _, fence := range c.fences {
		if err := fence.Verify(ctx); err != nil {
			return err
		}
	}
	return c.reachFenced(ctx)
}

// drain copies dirty keys until none is left.
func (c *Copier) drain(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, drainLimit)
	defer cancel()
	defer func() {
		if errors.Is(err, context.DeadlineExceeded) {
			err = fmt.Errorf("the last writes were not copied within %v: %w %s", drainLimit, err, c.waits.Load())
		}
	}()
	return catchup.Drain(ctx, time.Time{}, func(ctx context.Context) (_ catchup.Result, err error) {
		if err = c.reachFenced(ctx); err == nil {
			_, err = c.round(ctx)
		}
		return catchup.Result{}, err // nothing is pending: keys that expire from now on also expire on the target
	})
}

// reachFenced waits until all of the source's writes have been recorded. It fails if a client has written to the source since the
// first call.
func (c *Copier) reachFenced(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, drainLimit)
	defer cancel()
	if err := c.reach(ctx); err != nil {
		return err
	}
	c.fenced.Store(true)
	if write := c.leak.Load(); write != nil {
		return fmt.Errorf("the source %w, such as %s; before Redis 7 scripts bypass the write block, so stop the clients that use them", writefence.ErrWritable, write)
	}
	return nil
}

// written is the callback for every write in the source's replication streams.
func (c *Copier) written(w stream.Write) {
	if fence.IsReserved(w.Key) {
		return
	}
	c.dirty.Add(w.DB, w.Key)
	if !c.fenced.Load() {
		return
	}
	switch w.Command {
	case "del", "unlink", "hdel", "pfcount": // a fenced master still replicates expirations and PFCOUNT cache updates
	default:
		c.leak.Store(strings.ToUpper(w.Command) + " " + quoteKey(w.Key))
	}
}
