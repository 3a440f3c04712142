// Balancer runs client libraries through failures, behind HAProxy with the manual's configuration. Each argument is NAME=COMMAND, where
// the shell command starts a client; see check.go for what a client does. Each failure gets a new cluster.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"syscall"
	"time"

	"codis/admin/demo/child"
	"codis/testdata/chaos/wire"
	"codis/testdata/lab"
)

// failure is one test case. All clients are connected to node n1 when it begins.
type failure struct {
	name   string
	inject func(context.Context, *cluster) (repair func() error)
	// stall, if set, is how long group 1 is down. Group 2 must serve without errors meanwhile. Other failures are repaired only after
	// all clients work again.
	stall time.Duration
	// lossy permits the loss of the one request that each connection has in flight.
	lossy bool
	// without is text to remove from HAProxy's configuration.
	without string
}

var failures = []failure{
	{name: "stalled master", inject: stallMaster, stall: 7 * time.Second},
	{name: "power loss", inject: cutPower, lossy: true},
	{name: "isolated node", inject: isolate, lossy: true},
	{name: "isolated node whose sessions HAProxy keeps", inject: isolate, lossy: true, without: "on-marked-down shutdown-sessions"},
	{name: "node restart", inject: stopNode},
}

func stallMaster(_ context.Context, c *cluster) func() error {
	err := c.servers[0].Signal(syscall.SIGSTOP)
	return func() error { return errors.Join(err, c.servers[0].Signal(syscall.SIGCONT)) }
}

// cutPower suspends n1 and the master of group 2, because killing them would close their connections.
func cutPower(ctx context.Context, c *cluster) func() error {
	node, master := c.nodes[0], c.servers[1]
	err := errors.Join(node.Signal(syscall.SIGSTOP), master.Signal(syscall.SIGSTOP))
	return func() error {
		node.Kill()
		master.Kill()
		return errors.Join(err, master.Start(ctx), node.Start(ctx))
	}
}

// isolate cuts n1 off from the other nodes and from the servers, but not from HAProxy.
func isolate(_ context.Context, c *cluster) func() error {
	healOut, healIn := c.net.Apply(wire.Fault{Kind: wire.Freeze, From: "n1"}), c.net.Apply(wire.Fault{Kind: wire.Freeze, To: "n1"})
	return func() error {
		healOut()
		healIn()
		return nil
	}
}

func stopNode(ctx context.Context, c *cluster) func() error {
	c.nodes[0].Stop(ctx)
	return func() error { return c.nodes[0].Start(ctx) }
}

func main() { lab.Main("balancer", run) }

func run(ctx context.Context, args []string) (failed error) {
	flags := flag.NewFlagSet("balancer", flag.ContinueOnError)
	codis := flags.String("codis", "bin/codis", "path of the codis executable")
	if err := flags.Parse(args); err != nil {
		return err
	}
	for _, f := range failures {
		if !strings.Contains(f.name, os.Getenv("FAILURE")) {
			continue
		}
		l, err := lab.New("balancer")
		if err != nil {
			return err
		}
		fmt.Println("   ", f.name)
		if err = f.test(ctx, l, *codis, flags.Args()); err != nil {
			err = fmt.Errorf("%s (logs in %s):\n%w", f.name, l.Dir, err)
		}
		failed = errors.Join(failed, err, l.Close(err != nil))
	}
	return failed
}

func (f failure) test(ctx context.Context, l *lab.Lab, codis string, commands []string) error {
	c := newCluster(l)
	defer c.net.Close()
	if err := c.start(ctx, codis); err != nil {
		return err
	}
	admitOthers := c.net.Apply(wire.Fault{Kind: wire.Reset, To: otherChecks})
	if err := c.startHAProxy(ctx, f.without); err != nil {
		return err
	}
	if err := c.awaitHAProxy(ctx, "n2 is DOWN", "n3 is DOWN"); err != nil {
		return err
	}
	var all, healthy loads
	for _, command := range commands {
		name, line, _ := strings.Cut(command, "=")
		one, two := load{l.LogPath(name), tagOfGroup1 + name}, load{l.LogPath(name), tagOfGroup2 + name}
		all, healthy = append(all, one, two), append(healthy, two)
		if _, err := l.Start(child.Spec{Name: name, Path: "sh", Args: []string{"-c", "exec " + line + ` "$@"`, name, c.addr, one.prefix, two.prefix}}); err != nil {
			return err
		}
	}
	if err := all.awaitProgress(ctx, recoveryTimeout); err != nil {
		return fmt.Errorf("before the failure: %w", err)
	}
	admitOthers()
	if err := errors.Join(c.awaitHAProxy(ctx, "n2 is UP", "n3 is UP"), c.checkClientAddress(ctx), all.pushBacklog(ctx, c.addr)); err != nil {
		return err
	}

	start, repair := time.Now(), f.inject(ctx, c)
	var during error
	if f.stall > 0 {
		lab.Sleep(ctx, f.stall/2)
		during = errors.Join(healthy.awaitProgress(ctx, f.stall/2), repairAt(ctx, start.Add(f.stall), repair), healthy.checkNoErrors())
	} else {
		during = all.awaitProgress(ctx, recoveryTimeout)
		fmt.Printf("      waited %.1f s for all clients to work again\n", time.Since(start).Seconds())
		during = errors.Join(during, c.awaitHAProxy(ctx, "n1 is DOWN"), repair(), c.awaitHAProxy(ctx, "n1 is UP"))
	}
	if err := all.awaitProgress(ctx, recoveryTimeout); err != nil {
		return errors.Join(during, fmt.Errorf("after the repair: %w", err))
	}
	errs := []error{during}
	for _, load := range all {
		errs = append(errs, load.check(ctx, c.addr, f))
	}
	return errors.Join(errs...)
}

func repairAt(ctx context.Context, at time.Time, repair func() error) error {
	lab.Sleep(ctx, time.Until(at))
	return repair()
}
