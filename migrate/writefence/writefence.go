// Package writefence makes a master reject writes, and verifies that it does. Copy and import
// fence the source before they declare the target complete.
//
// The fence requires more replicas than any master has. Redis ignores that requirement while
// min-replicas-max-lag is 0, so the fence sets both. It uses the settings' old names, which every
// version accepts.
package writefence

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"

	"codis/migrate/fence"
	"codis/migrate/redis"
	"codis/router/resp"
)

var (
	// ErrUnsupported is returned when a server does not allow CONFIG GET and CONFIG SET.
	ErrUnsupported = errors.New("CONFIG is not available")
	// ErrWritable is returned when a fenced server still accepts writes.
	ErrWritable = errors.New("still accepts writes")
)

const (
	maxLag     = "min-slaves-max-lag"
	defaultLag = "10"
	tooMany    = "1000000"
)

// Fence holds a server's original settings.
type Fence struct {
	target        redis.Target
	replicas, lag string
}

// Prepare checks that a server can be fenced, without changing it.
func Prepare(ctx context.Context, t redis.Target) (*Fence, error) {
	f := &Fence{target: t}
	replies, err := f.send(ctx, []string{"CONFIG", "GET", redis.WritesNeed}, []string{"CONFIG", "GET", maxLag})
	if err != nil {
		return nil, err
	}
	if len(replies[0].Array) == 2 && len(replies[1].Array) == 2 {
		f.replicas, f.lag = replies[0].Array[1].Text(), replies[1].Array[1].Text()
		if replies, err = f.send(ctx, []string{"CONFIG", "SET", maxLag, f.lag}); err != nil || replies[0].Err() == nil {
			return f, err
		}
	}
	return nil, fmt.Errorf("cannot block writes on %s: %w", t.Addr, ErrUnsupported)
}

// WasRaised reports whether an earlier run left the server fenced. Lift does not remove such a fence, because clients may already
// have switched to the target.
func (f *Fence) WasRaised() bool { return f.replicas == tooMany }

// Raise blocks writes and verifies the result. Call Lift if it fails.
func (f *Fence) Raise(ctx context.Context) error {
	commands := [][]string{{"CONFIG", "SET", redis.WritesNeed, tooMany}}
	if f.lag == "0" {
		commands = append(commands, []string{"CONFIG", "SET", maxLag, defaultLag})
	}
	// An abandoned request could arrive after Lift, so cancellation waits for the reply.
	if err := f.set(context.WithoutCancel(ctx), commands); err != nil {
		return fmt.Errorf("block writes on %s: %w", f.target.Addr, err)
	}
	return f.Verify(ctx)
}

// Verify attempts a write that has no effect, and fails unless the fence rejects it.
func (f *Fence) Verify(ctx context.Context) error {
	replies, err := f.send(ctx, []string{"DEL", fence.Prefix + "write-fence"}, []string{"INFO", "replication"}, []string{"CONFIG", "GET", redis.WritesNeed})
	if err != nil {
		return err
	}
	if refused := (*resp.ServerError)(nil); errors.As(replies[0].Err(), &refused) {
		// MOVED and NOPERM take precedence over NOREPLICAS. INFO has this field only while the
		// requirement is enforced.
		_, enforced := resp.ParseInfo(replies[1].Text())["min_slaves_good_slaves"]
		if need := replies[2].Array; (refused.Code == "NOREPLICAS" || enforced) && len(need) == 2 && need[1].Text() == tooMany {
			return nil
		}
	}
	return fmt.Errorf("%s %w although %s was set; check whether another tool resets its configuration", f.target.Addr, ErrWritable, redis.WritesNeed)
}

// Lift restores the original settings, even if ctx is cancelled.
func (f *Fence) Lift(ctx context.Context) error {
	if err := f.set(context.WithoutCancel(ctx), f.undo(f.replicas)); err != nil {
		return fmt.Errorf("%s may still reject writes (%w); run: %s", f.target.Addr, err, f.UndoCommand())
	}
	return nil
}

// UndoCommand returns a shell command that makes the server accept writes again.
func (f *Fence) UndoCommand() string {
	replicas := f.replicas
	if f.WasRaised() {
		replicas = "0"
	}
	host, port, _ := net.SplitHostPort(f.target.Addr)
	var lines []string
	for _, command := range f.undo(replicas) {
		lines = append(lines, fmt.Sprintf("redis-cli -h %s -p %s %s", host, port, strings.Join(command, " ")))
	}
	return strings.Join(lines, "; ")
}

func (f *Fence) undo(replicas string) [][]string {
	commands := [][]string{{"CONFIG", "SET", redis.WritesNeed, replicas}}
	if f.lag == "0" {
		commands = append(commands, []string{"CONFIG", "SET", maxLag, f.lag})
	}
	return commands
}

func (f *Fence) set(ctx context.Context, commands [][]string) error {
	replies, err := f.send(ctx, commands...)
	for _, reply := range replies {
		err = errors.Join(err, reply.Err())
	}
	return err
}

// send uses a new connection each time, so that a broken one cannot prevent Lift.
func (f *Fence) send(ctx context.Context, commands ...[]string) ([]resp.Reply, error) {
	c, err := redis.Dial(ctx, f.target)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return c.Pipeline(ctx, commands...)
}
