package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"strconv"
	"time"

	"codis/router/resp"
	"codis/testdata/lab"
)

const idleName = "idle"

func idleTitle(n int) string { return fmt.Sprintf("%d idle connections, RSS each", n) }

// measureIdle measures the memory per connection, first for connections that are idle after one PING and then, for codis, for
// connections blocked in BRPOP. It starts new proxies, because a used one would reuse memory from earlier loads and hide the
// growth.
func (b *bench) measureIdle(ctx context.Context, r *report) error {
	r.idleTitle = idleTitle(b.idle)
	targets, err := b.startProxies(ctx)
	if err != nil {
		return err
	}
	for _, t := range targets {
		result, err := b.idleRSS(ctx, t)
		stopping, cancel := context.WithTimeout(ctx, 10*time.Second)
		t.proc.Stop(stopping)
		cancel()
		if err != nil {
			return fmt.Errorf("%s: %w", t.name, err)
		}
		fmt.Fprintf(os.Stderr, "%-8s %-9s  %.0f bytes a connection, %.0f in BRPOP, %d connections at the servers\n",
			idleName, t.name, result.bytes, result.waiting, result.atServers)
		r.idle = append(r.idle, result)
	}
	return nil
}

func (b *bench) idleRSS(ctx context.Context, t target) (result idleResult, err error) {
	result.name = t.name
	before, err := residentBytes(t.pid())
	if err != nil {
		return result, err
	}
	conns := make([]net.Conn, 0, b.idle)
	defer func() {
		for _, c := range conns {
			c.Close()
		}
	}()
	for range b.idle {
		c, err := net.Dial("tcp", t.addr())
		if err != nil {
			return result, fmt.Errorf("connection %d: %w", len(conns)+1, err)
		}
		conns = append(conns, c)
		if err := lab.PingOn(c); err != nil {
			return result, fmt.Errorf("connection %d: %w", len(conns), err)
		}
	}
	if result.bytes, err = b.grown(ctx, t, before); err != nil || t.name != codis {
		return result, err
	}
	for i, c := range conns {
		if err := c.SetDeadline(time.Now().Add(10 * time.Second)); err != nil {
			return result, err
		}
		if _, err := fmt.Fprintf(c, "BRPOP queue%d 0\r\n", i); err != nil {
			return result, err
		}
	}
	if result.waiting, err = b.grown(ctx, t, before); err != nil {
		return result, err
	}
	result.atServers, err = b.connections(ctx)
	return result, err
}

// grown returns the RSS growth per connection, after a pause that lets the process release temporary memory.
func (b *bench) grown(ctx context.Context, t target, before float64) (float64, error) {
	select {
	case <-ctx.Done():
		return 0, ctx.Err()
	case <-time.After(3 * time.Second):
	}
	after, err := residentBytes(t.pid())
	return (after - before) / float64(b.idle), err
}

// connections returns the total number of client connections on the backends.
func (b *bench) connections(ctx context.Context) (all int, err error) {
	for _, addr := range b.redis {
		info, err := query(ctx, addr, "INFO", "clients")
		if err != nil {
			return 0, err
		}
		n, err := strconv.Atoi(resp.ParseInfo(info.Text())["connected_clients"])
		if err != nil {
			return 0, err
		}
		all += n - 1 // excluding the connection that sent INFO
	}
	return all, nil
}
