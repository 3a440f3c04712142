// Package demo implements `codis demo`: a cluster on loopback ports whose nodes are child processes
// and run their own Redis servers. Benchmarks and tests form their clusters with Form or Scale.
package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/urfave/cli/v2"

	"codis/admin"
	"codis/admin/demo/child"
)

// ErrInvalid is returned, wrapped, when options are invalid or conflict with the cluster saved in the directory.
var ErrInvalid = errors.New("invalid options")

// Options configures a demo.
type Options struct {
	Shape
	// Dir holds data and logs. If empty, a temporary directory is used and removed on exit.
	Dir string
	// RedisServer and Codis are the programs to start. RedisServer defaults to redis-server, then valkey-server.
	RedisServer, Codis string
	// Out receives messages for the user.
	Out io.Writer
}

// startTimeout is long because the servers may have to load data from an earlier run.
const startTimeout = 2 * time.Minute

// stopTimeout bounds the graceful shutdown. Processes that are still running are then killed.
const stopTimeout = 30 * time.Second

type demo struct {
	Options
	layout    layout
	ports     holder
	temporary bool
	children  *child.Group
	janitor   Janitor

	mu       sync.Mutex
	stopping bool
}

// Run starts the cluster and prints a line beginning with "ready" to Out. It returns after ctx is done and everything it started
// has stopped.
func Run(ctx context.Context, o Options) (err error) {
	d := &demo{Options: o, ports: holder{}}
	defer d.ports.releaseAll()
	if err := d.prepare(); err != nil {
		return err
	}
	d.janitor = Janitor{Codis: d.Codis, Dir: d.Dir, Delete: d.temporary}
	if err := d.janitor.Start(); err != nil {
		return err
	}
	d.children = child.NewGroup()
	defer func() { err = errors.Join(err, d.stop()) }()
	starting, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	if err = d.start(starting); err == nil {
		err = d.guide(starting)
	}
	if err != nil {
		if ctx.Err() != nil {
			return nil // an interrupt during startup is not an error
		}
		return err
	}
	<-ctx.Done()
	return nil
}

// prepare validates the options, finds the server binary, creates the directory and reserves the ports.
func (d *demo) prepare() error {
	if err := d.Shape.validate(); err != nil {
		return err
	}
	name := cmp.Or(d.RedisServer, "redis-server")
	path, err := exec.LookPath(name)
	if err != nil && d.RedisServer == "" {
		path, err = exec.LookPath("valkey-server")
	}
	if err != nil {
		return fmt.Errorf("%w: %q not found: install Redis or Valkey, pass its path with --redis-server, or run make demo in the source tree", ErrInvalid, name)
	}
	d.RedisServer = path
	if d.Dir == "" {
		d.temporary = true
		if d.Dir, err = os.MkdirTemp("", "codis-demo-"); err != nil {
			return err
		}
	}
	if d.Dir, err = filepath.Abs(d.Dir); err == nil {
		err = os.MkdirAll(d.logDir(), 0o700)
	}
	if err == nil {
		var notes []string
		d.layout, notes, err = d.plan()
		for _, n := range notes {
			d.printf("%s", n)
		}
	}
	if err != nil && d.temporary {
		os.RemoveAll(d.Dir)
	}
	return err
}

// plan loads the layout of an earlier run from the directory, or creates and saves a new one.
func (d *demo) plan() (layout, []string, error) {
	l, found, err := loadLayout(d.Dir)
	if err != nil {
		return layout{}, nil, err
	}
	if found {
		return l, nil, l.fits(d.Shape, d.Dir, d.ports.take)
	}
	l, notes, err := newLayout(d.Shape, d.ports.take)
	if err != nil {
		return layout{}, nil, err
	}
	return l, notes, l.save(d.Dir)
}

func (d *demo) logDir() string { return filepath.Join(d.Dir, "logs") }

// stop stops the nodes before the servers, so that no failover starts.
func (d *demo) stop() error {
	d.mu.Lock()
	d.stopping = true
	d.mu.Unlock()
	d.printf("stopping")
	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
	defer cancel()
	d.children.Close(ctx)
	if err := d.janitor.Close(); err != nil {
		return err
	}
	if !d.temporary {
		d.printf("stopped; to restart with the same data, run: codis demo --dir %s", d.Dir)
		return nil
	}
	d.printf("stopped")
	return nil
}

// onExit reports an unexpected exit. The demo keeps running, because users may kill a node to see what happens.
func (d *demo) onExit(p *child.Process) {
	d.mu.Lock()
	stopping := d.stopping
	d.mu.Unlock()
	if !stopping {
		d.printf("%s", p.Death())
	}
}

// printf prints a message for the user. It is safe for concurrent use.
func (d *demo) printf(format string, args ...any) {
	d.mu.Lock()
	defer d.mu.Unlock()
	fmt.Fprintln(d.Out, strings.TrimRight(fmt.Sprintf(format, args...), "\n"))
}

// guide prints the addresses and some commands to try.
func (d *demo) guide(ctx context.Context) error {
	var groups []admin.Group
	if err := Query(ctx, d.layout.Nodes[0].Addr, &groups, "CODIS.GROUPS"); err != nil {
		return err
	}
	var b strings.Builder
	for _, n := range d.layout.Nodes {
		fmt.Fprintf(&b, "node %-4s %s   http://%s/", n.ID, n.Addr, n.HTTPAddr)
		if n.Site != "" {
			b.WriteString("   site " + n.Site)
		}
		b.WriteString("\n")
	}
	for _, g := range groups {
		fmt.Fprintf(&b, "group %-3d %s", g.ID, g.Master)
		for _, server := range g.Servers {
			if server.Addr != g.Master {
				b.WriteString(" " + server.Addr)
			}
		}
		b.WriteString("\n")
	}
	if d.layout.managed() {
		fmt.Fprintf(&b, "the servers' password is in %s\n", filepath.Join(d.Dir, "n1", "servers", "password"))
	} else {
		b.WriteString("the servers are external; for managed servers, start a new demo with more nodes than replicas\n")
	}
	where := d.Dir
	if d.temporary {
		where += " (deleted on exit)"
	}
	first, last := d.layout.Nodes[0], d.layout.Nodes[len(d.layout.Nodes)-1]
	fmt.Fprintf(&b, "data and logs in %s\n\n", where)
	fmt.Fprintf(&b, "ready: all 1024 slots are served by every node; Ctrl-C stops everything. Try:\n")
	fmt.Fprintf(&b, "  redis-cli -p %s SET greeting hello\n", portOf(first.Addr))
	fmt.Fprintf(&b, "  redis-cli -p %s GET greeting\n", portOf(last.Addr))
	fmt.Fprintf(&b, "  %s slots --addr %s\n", d.Codis, first.Addr)
	if d.layout.managed() {
		fmt.Fprintf(&b, "  %s scale --groups %d --addr %s\n", d.Codis, len(groups)+1, first.Addr)
	}
	if d.Standby {
		for _, command := range []string{"sites", "site promote " + standbySite, "server wait", "site promote " + primarySite} {
			fmt.Fprintf(&b, "  %s %s --addr %s\n", d.Codis, command, first.Addr)
		}
	}
	d.printf("%s", b.String())
	return nil
}

// Command returns `codis demo`. The nodes that it starts run the same program.
func Command() *cli.Command {
	d := DefaultShape()
	number := func(name, usage string, value int) cli.Flag {
		return &cli.IntFlag{Name: name, Usage: usage, Value: value}
	}
	return &cli.Command{
		Name:  "demo",
		Usage: "Run a local demo cluster until interrupted",
		Description: `Starts nodes from --port, which run Redis servers from --port + 100.
Dashboards start at port 19500, or at --port + 20000 for any other --port.
Ports that are in use are skipped. Ctrl-C stops everything.

   codis demo
   codis demo --nodes 5 --groups 4 --dir ./demo
   codis demo --sites 2

With --dir, the data is kept and the next run restarts the same cluster.`,
		Flags: []cli.Flag{
			number("port", "Client port of the first node", d.Port),
			number("nodes", "Number of nodes", d.Nodes),
			number("groups", "Number of groups", d.Groups),
			number("replicas", "Number of replicas per group", d.Replicas),
			number("sites", "Number of sites; 2 adds a standby site with the same number of nodes", d.sites()),
			&cli.StringFlag{Name: "dir", Usage: "Directory for data and logs, kept between runs", DefaultText: "a temporary directory"},
			&cli.StringFlag{Name: "redis-server", Usage: "Server binary to run", DefaultText: "redis-server or valkey-server on the PATH"},
		},
		Action: action,
	}
}

func action(c *cli.Context) error {
	if c.Args().Present() {
		return fmt.Errorf("%w: codis demo takes no arguments, got %q", ErrInvalid, c.Args().First())
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	o := Options{Dir: c.String("dir"), RedisServer: c.String("redis-server"), Codis: self, Out: c.App.Writer}
	if o.Shape, err = shapeOf(c); err != nil {
		return err
	}
	return Run(c.Context, o)
}

// shapeOf returns the Shape selected by the flags. Omitted flags keep their values from the last run in this directory.
func shapeOf(c *cli.Context) (Shape, error) {
	s := Shape{Port: c.Int("port"), Nodes: c.Int("nodes"), Groups: c.Int("groups"), Replicas: c.Int("replicas"), Standby: c.Int("sites") == 2}
	if c.Int("sites") != s.sites() {
		return s, fmt.Errorf("%w: --sites %d: must be 1 or 2", ErrInvalid, c.Int("sites"))
	}
	dir := c.String("dir")
	if dir == "" {
		return s, nil
	}
	old, found, err := loadLayout(dir)
	if err != nil || !found {
		return s, err
	}
	if !c.IsSet("sites") {
		s.Standby = old.Shape.Standby
	}
	for _, f := range []struct {
		name    string
		to, old *int
	}{
		{"port", &s.Port, &old.Shape.Port}, {"nodes", &s.Nodes, &old.Shape.Nodes},
		{"groups", &s.Groups, &old.Shape.Groups}, {"replicas", &s.Replicas, &old.Shape.Replicas},
	} {
		if !c.IsSet(f.name) {
			*f.to = *f.old
		}
	}
	return s, nil
}
