package stream

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"codis/raftstore/period"
	"codis/router/resp"
)

// streamPosition is a server's position in its replication stream.
type streamPosition struct {
	replID  string
	offset  int64
	backlog bool // the server has a replication backlog
}

func position(ctx context.Context, c *resp.Client) (streamPosition, error) {
	r, err := c.Do(ctx, "INFO", "replication")
	if err != nil {
		return streamPosition{}, err
	}
	f := resp.ParseInfo(r.Text())
	p := streamPosition{replID: f["master_replid"], backlog: f["repl_backlog_active"] == "1"}
	if p.offset, err = strconv.ParseInt(f["master_repl_offset"], 10, 64); err != nil || p.replID == "" {
		return p, fmt.Errorf("%s: INFO replication has no replication ID and offset", c.Addr())
	}
	return p, nil
}

// delaySync makes the server wait a few seconds before it starts a full synchronization, as it does by default since Redis 7.0.
// That leaves time to cancel an unwanted one. The returned function restores the settings. A server that denies CONFIG SET may fork
// needlessly.
func delaySync(ctx context.Context, c *resp.Client) (restore func(), err error) {
	was := [][]string{}
	undo := func() {
		if len(was) > 0 {
			_ = c.Undo(ctx, was...)
		}
	}
	defer func() {
		if err != nil {
			undo()
		}
	}()
	for _, want := range []struct{ name, value string }{{"repl-diskless-sync", "yes"}, {"repl-diskless-sync-delay", "5"}} {
		r, err := c.Do(ctx, "CONFIG", "GET", want.name)
		if err != nil && !errors.Is(refusal(err), ErrRefused) {
			return nil, err
		}
		if err != nil || len(r.Array) != 2 || r.Array[1].Text() != "no" && r.Array[1].Text() != "0" {
			continue
		}
		was = append(was, []string{"CONFIG", "SET", want.name, r.Array[1].Text()})
		if _, err := c.Do(ctx, "CONFIG", "SET", want.name, want.value); err != nil && !errors.Is(refusal(err), ErrRefused) {
			return nil, err
		}
	}
	return undo, nil
}

// makeBacklog makes a server that has never had a replica create its backlog, by requesting a full synchronization and abandoning
// it.
func makeBacklog(ctx context.Context, c *resp.Client, o resp.ClientOptions) error {
	conn, err := attach(ctx, o)
	if err != nil {
		return err
	}
	defer conn.Close()
	failed := make(chan error, 1)
	go func() { // exits when the connection is closed
		if _, err := PSync(conn, "", 0); err != nil {
			failed <- err
		}
	}()
	backoff := period.Backoff{Min: time.Millisecond, Max: 100 * time.Millisecond}
	for {
		at, err := position(ctx, c)
		if err != nil || at.backlog {
			return err
		}
		select {
		case err := <-failed:
			return fmt.Errorf("%s: %w", o.Addr, err)
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(backoff.Next()):
		}
	}
}
