package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	"codis/router/resp"
	"codis/testdata/lab"
)

// generator drives many connections from one thread. A goroutine per connection would compete with the proxies for every core, and add
// its scheduling delays to their latencies.
type generator struct {
	epoll     int
	conns     []*generatorConn
	latencies []time.Duration
	buf       [16 << 10]byte
}

type generatorConn struct {
	fd int
	in []byte
	// started has an element for each expected reply. It is the operation's start for its last reply, and zero for the others.
	started []time.Time
}

// generate spreads connections over addrs, and runs drive.
func generate(addrs []string, conns int, drive func(*generator) error) (s sample, err error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, 1, 0, 0, 0) // the default would add 50 µs to each latency
	g := new(generator)
	if g.epoll, err = unix.EpollCreate1(unix.EPOLL_CLOEXEC); err != nil {
		return s, err
	}
	defer unix.Close(g.epoll)
	for i := range conns {
		conn, err := net.Dial("tcp", addrs[i%len(addrs)])
		if err != nil {
			return s, err
		}
		file, err := conn.(*net.TCPConn).File()
		if conn.Close(); err != nil {
			return s, err
		}
		fd, err := unix.Dup(int(file.Fd())) // unknown to Go's netpoller
		if file.Close(); err != nil {
			return s, err
		}
		defer unix.Close(fd)
		g.conns = append(g.conns, &generatorConn{fd: fd})
		if err := unix.EpollCtl(g.epoll, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(i)}); err != nil {
			return s, err
		}
	}
	start := time.Now()
	err = drive(g)
	s.ops = float64(len(g.latencies)) / time.Since(start).Seconds()
	s.p50, s.p99 = milliseconds(lab.Percentile(g.latencies, 0.5)), milliseconds(lab.Percentile(g.latencies, 0.99))
	return s, err
}

// send starts an operation with one write.
func (g *generator) send(conn int, start time.Time, commands ...[]string) error {
	c, frames := g.conns[conn], g.buf[:0]
	for _, args := range commands {
		frames, c.started = resp.AppendCommandStrings(frames, args...), append(c.started, time.Time{})
	}
	c.started[len(c.started)-1] = start
	_, err := unix.Write(c.fd, frames)
	return err
}

// receive waits up to timeout for replies, and returns the connections that have completed an operation.
func (g *generator) receive(ctx context.Context, timeout time.Duration) (done []int, _ error) {
	var events [64]unix.EpollEvent
	limit := unix.NsecToTimespec(int64(max(timeout, 0)))
	if n, _ := unix.Ppoll([]unix.PollFd{{Fd: int32(g.epoll), Events: unix.POLLIN}}, &limit, nil); n == 0 && timeout >= requestDeadline {
		return nil, os.ErrDeadlineExceeded
	}
	ready, _ := unix.EpollWait(g.epoll, events[:], 0)
	for _, e := range events[:max(ready, 0)] {
		c := g.conns[e.Fd]
		n, err := unix.Read(c.fd, g.buf[:])
		if n <= 0 {
			return nil, errors.Join(net.ErrClosed, err)
		}
		for c.in = append(c.in, g.buf[:n]...); len(c.in) > 0; c.in, c.started = c.in[:copy(c.in, c.in[n:])], c.started[1:] {
			if n, err = new(resp.ReplyScanner).Next(c.in); err != nil || c.in[0] == '-' || len(c.started) == 0 {
				return nil, fmt.Errorf("unexpected reply %q", c.in)
			} else if n == 0 {
				break
			}
			if start := c.started[0]; !start.IsZero() {
				g.latencies, done = append(g.latencies, time.Since(start)), append(done, int(e.Fd))
			}
		}
	}
	return done, ctx.Err()
}

// script returns the commands of a client's ith operation.
type script func(client, i int) [][]string

// closedLoop returns a load in which each client starts an operation when its previous one has completed.
func closedLoop(clients, operations int, next script) stackLoad {
	return stackLoad{operations, func(ctx context.Context, addrs []string) (sample, error) {
		return generate(addrs, clients, func(g *generator) (err error) {
			idle, counts := make([]int, clients), make([]int, clients)
			for c := range idle {
				idle[c] = c
			}
			for len(g.latencies) < operations && err == nil {
				for _, c := range idle {
					if err := g.send(c, time.Now(), next(c, counts[c])...); err != nil {
						return err
					}
					counts[c]++
				}
				idle, err = g.receive(ctx, requestDeadline)
			}
			return err
		})
	}}
}

// steadyLoop returns a load that starts rate operations per second for 4 s, and measures each from its scheduled start.
func steadyLoop(clients, rate int, next script) stackLoad {
	operations := 4 * rate
	return stackLoad{operations, func(ctx context.Context, addrs []string) (sample, error) {
		return generate(addrs, clients, func(g *generator) (err error) {
			for i, start := 0, time.Now(); len(g.latencies) < operations && err == nil; {
				switch due := start.Add(time.Duration(i) * time.Second / time.Duration(rate)); {
				case i == operations:
					_, err = g.receive(ctx, requestDeadline)
				case time.Until(due) > 0:
					_, err = g.receive(ctx, time.Until(due))
				default:
					err = g.send(i%clients, due, next(i%clients, i)...)
					i++
				}
			}
			return err
		})
	}}
}
