// Serve runs a cluster in use until it is interrupted, for the client library tests and for manual trials. It prints the nodes'
// addresses when the cluster is ready, and exits with status 1 if a write of the background load was lost.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"

	"codis/testdata/lab"
	"codis/testdata/lab/inuse"
)

func main() { lab.Main("serve", run) }

func run(ctx context.Context, args []string) (err error) {
	var o inuse.Options
	flags := flag.NewFlagSet("serve", flag.ContinueOnError)
	flags.StringVar(&o.Codis, "codis", "bin/codis", "path of the codis executable")
	flags.Int64Var(&o.MaxMemory, "maxmemory", 0, "maxmemory of each server in bytes (default 32 MB)")
	flags.Int64Var(&o.Fill, "fill", 0, "share of maxmemory to fill, in percent (default 50, or 100 with -evict)")
	flags.StringVar(&o.Evict, "evict", "", "maxmemory-policy, such as volatile-lru")
	flags.Int64Var(&o.Disk, "disk", 0, "size of each node's file system in bytes")
	check := flags.Bool("check", true, "check the background load at the end")
	if err := flags.Parse(args); err != nil {
		return err
	}
	l, err := lab.New("inuse")
	if err != nil {
		return err
	}
	c, err := inuse.Start(ctx, l, o)
	defer func() { err = errors.Join(err, c.Close(), l.Close(false)) }()
	if err != nil {
		return err
	}
	fmt.Println("ready", strings.Join(c.Addrs(), " "), l.Dir)
	if <-ctx.Done(); !*check {
		return nil
	}
	if err = c.Check(context.WithoutCancel(ctx)); err != nil {
		fmt.Println("lost writes:", err) // lab.Main names only the signal
	}
	return err
}
