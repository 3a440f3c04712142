package router

import (
	"context"

	"codis/router/poll"
	"codis/router/resp"
)

// dial runs on a goroutine: it connects, authenticates, names the connection and
// selects the database, and hands the socket to the loop, which calls opened.
func (b *backend) dial(ctx context.Context) {
	limits := &b.l.r.table.Load().Limits
	opts := resp.ClientOptions{
		Addr: b.srv.Addr, User: b.srv.User, Password: b.srv.Password, TLS: b.srv.TLS,
		Name: b.l.r.connName(), DB: b.lane.db(), Protocol: b.lane.protocol(),
		DialTimeout: limits.DialTimeout, Timeout: limits.DialTimeout,
	}
	if b.lane == listenerLane {
		opts.Name = b.l.r.listenerName()
	}
	if err := b.connect(ctx, opts, true); err != nil {
		b.l.post(func() { b.failed(err) })
	}
}

func (b *backend) connect(ctx context.Context, opts resp.ClientOptions, withScripts bool) error {
	client, err := resp.Dial(ctx, opts)
	if err != nil {
		return err
	}
	replies, err := client.Pipeline(ctx, []string{"CLIENT", "ID"}, []string{"MULTI"}, []string{"EXEC"})
	if err != nil {
		return err
	}
	b.clientID = replies[0].Int
	b.transacts = replies[1].Err() == nil && replies[2].Err() == nil
	if b.runID, err = askRunID(ctx, client); err == nil && withScripts && b.l.r.scripts.Preload(ctx, client, b.runID) != nil {
		// A script may exceed the server's limits. offerScript loads the others on demand.
		_ = client.Close()
		return b.connect(ctx, opts, false)
	}
	if err != nil {
		_ = client.Close()
		return err
	}
	if b.lane.tracked() {
		_, err := client.Do(ctx, "CLIENT", "TRACKING", "ON")
		b.tracks = err == nil // older servers, and some users, can't: then keys are asked for at each tick
	}
	conn, err := client.Detach()
	if err != nil {
		_ = client.Close()
		return err
	}
	return b.l.take(conn, func(c socket) poll.Handler {
		b.opened(c)
		return b
	})
}
