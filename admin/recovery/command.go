// Package recovery implements `codis recover`, which turns one surviving data directory into a new cluster after a permanent loss
// of quorum. It shows the state before and after, and prompts for confirmation. Package raftstore performs the recovery.
package recovery

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"os/user"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/urfave/cli/v2"

	"codis/raftstore"
	"codis/raftstore/topology"
)

var (
	// ErrUsage is returned for an invalid command line.
	ErrUsage = errors.New("invalid usage")
	// ErrNotNeeded is returned when the node is already the only voter.
	ErrNotNeeded = errors.New("nothing to recover")
	// ErrRunning is returned when other members of the cluster are reachable.
	ErrRunning = errors.New("other nodes of the cluster are running")
	// ErrNotConfirmed is returned when the user does not enter the cluster ID at the prompt.
	ErrNotConfirmed = errors.New("not confirmed, nothing was changed")
)

// directory is the data directory of a stopped node. Its methods are called sequentially. Tests substitute one that fails.
type directory interface {
	// Running returns the other members that are reachable. It blocks for at most a few seconds.
	Running(ctx context.Context) []topology.Node
	// Commit performs the recovery.
	Commit() error
}

// Command returns `codis recover`.
func Command() *cli.Command {
	return &cli.Command{
		Name:        "recover",
		Usage:       "Recover from permanent quorum loss using one node's data directory",
		Description: text,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "dir", Usage: "Data directory of the stopped node", Required: true},
			&cli.BoolFlag{Name: "yes", Usage: "Skip the confirmation prompt"},
		},
		Action: func(c *cli.Context) error {
			if c.Args().Present() {
				return fmt.Errorf("%w: codis recover takes no arguments, got %q", ErrUsage, c.Args().First())
			}
			r, err := raftstore.OpenRecovery(raftstore.RecoveryConfig{
				Dir: c.String("dir"), Who: author(), Logger: slog.New(slog.DiscardHandler), LockTimeout: time.Second, PeerTimeout: 3 * time.Second,
			})
			if err != nil {
				return err
			}
			err = run(c.Context, r, r, invocation{dir: c.String("dir"), out: c.App.Writer, in: c.App.Reader, yes: c.Bool("yes")})
			return errors.Join(err, r.Close())
		},
	}
}

const text = `A cluster without a quorum cannot make changes. If the missing voters can return,
wait: it recovers automatically. If their data directories are lost, choose the
surviving node whose last log entry has the highest term, then the highest index.
Stop that node and run:

   codis recover --dir /var/lib/codis

The node becomes the only member of a cluster with a new ID. Keys are not touched.
On each other machine, stop the node, run this command, and start the node as before:

   codis node reset --dir /var/lib/codis --yes

Topology changes that only the lost nodes had are lost, so check codis slots,
codis groups and codis fsck afterwards.

Without --yes, the command shows its plan and asks for confirmation.`

// author returns the user and host name to record in the change history.
func author() string {
	name := "someone"
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	if host, err := os.Hostname(); err == nil {
		name += "@" + host
	}
	return "codis recover by " + name
}

// invocation holds the command's options and its input and output streams.
type invocation struct {
	dir string
	out io.Writer
	in  io.Reader
	yes bool
}

// run shows the recovery plan p, checks that it is safe, and commits it after confirmation.
func run(ctx context.Context, p *raftstore.Recovery, d directory, t invocation) error {
	if err := show(t, p, time.Now()); err != nil {
		return err
	}
	if voter := p.Before.Nodes[p.NodeID].Voter; voter && p.Before.Voters() == 1 && !p.CutShort && p.Damaged == nil {
		return fmt.Errorf("%w: node %s is the only voter; start it", ErrNotNeeded, p.NodeID)
	}
	if running := d.Running(ctx); len(running) > 0 {
		var names []string
		for _, n := range running {
			names = append(names, n.ID+" at "+n.Addr)
		}
		return fmt.Errorf("%w: %s; if they form a quorum, start this node too and the cluster recovers automatically; otherwise stop them first, "+
			"so that two clusters do not manage the same servers", ErrRunning, strings.Join(names, ", "))
	}
	if !t.yes {
		if err := confirm(t, p.Before.ClusterID); err != nil {
			return err
		}
	}
	if err := d.Commit(); err != nil {
		return err
	}
	next := "On each other machine, run codis node reset --dir DIR --yes, then start its node as before."
	if site := p.After.Nodes[p.NodeID].Site; site != p.After.Sites.Primary {
		next = fmt.Sprintf("If site %s is lost, then run codis site promote %s --force.", p.After.Sites.Primary, site)
	} else if site != "" {
		next = "Then start the other nodes."
	}
	_, err := fmt.Fprintf(t.out, "Done. Start node %s as before. %s\n", p.NodeID, next)
	return err
}

// confirm prompts for the cluster ID, and returns nil if the user enters it.
func confirm(t invocation, clusterID string) error {
	if _, err := fmt.Fprintf(t.out, "Type the cluster ID, %s, to continue: ", clusterID); err != nil {
		return err
	}
	line, err := bufio.NewReader(t.in).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if strings.TrimSpace(line) != clusterID {
		return ErrNotConfirmed
	}
	return nil
}

// show prints the states before and after the recovery side by side, followed by the consequences.
func show(t invocation, p *raftstore.Recovery, now time.Time) error {
	fmt.Fprintf(t.out, "%s is the directory of node %s.\n\n", t.dir, p.NodeID)
	w := tabwriter.NewWriter(t.out, 0, 8, 2, ' ', 0)
	fmt.Fprintln(w, "\tBEFORE\tAFTER")
	for _, row := range []struct {
		name string
		of   func(*topology.State) string
	}{
		{"cluster", func(s *topology.State) string { return s.ClusterID }},
		{"nodes", nodes},
		{"epoch", func(s *topology.State) string { return fmt.Sprint(s.Epoch) }},
		{"groups", groups},
		{"slots", func(s *topology.State) string {
			return fmt.Sprintf("%d of %d assigned", topology.SlotCount-s.Unassigned(), topology.SlotCount)
		}},
		{"in progress", inProgress},
	} {
		fmt.Fprintf(w, "%s\t%s\t%s\n", row.name, row.of(p.Before), row.of(p.After))
	}
	if err := w.Flush(); err != nil {
		return err
	}
	if p.Damaged != nil {
		fmt.Fprintf(t.out, "\nThe Raft log is unusable: %v. BEFORE shows the last topology that the node saved.\n", p.Damaged)
	}
	_, err := fmt.Fprintf(t.out, "\nThe last log entry is %d of term %d, written %s ago (%s).\n%s\n",
		p.LastIndex, p.LastTerm, now.Sub(p.Written).Round(time.Second), p.Written.Format(time.DateTime), consequences(p))
	return err
}

// consequences returns the warnings that the user must read before confirming.
func consequences(p *raftstore.Recovery) string {
	lines := []string{"Topology changes that only other nodes had are lost. Check codis slots, codis groups and codis fsck afterwards."}
	lines = append(lines, "If a secret was rotated after that entry, its retired value becomes valid again: repeat codis secret rotate afterwards.")
	if inProgress(p.Before) != "nothing" {
		lines = append(lines, "Operations in progress resume from this node's state. If that is stale, keys may be on the wrong group: codis fsck finds them.")
	}
	if left := removedNodes(p); len(left) > 0 {
		fate := "is rejected and stops, until you run codis node reset on its machine"
		if p.After.Sites.Primary != "" {
			fate = "rejoins automatically"
		}
		lines = append(lines, fmt.Sprintf("Removed nodes: %s. A node that returns %s.", strings.Join(left, ", "), fate))
	}
	if awaited := p.After.Fleet.Awaited; len(awaited) > 0 {
		lines = append(lines, fmt.Sprintf("The managed servers of %s are adopted when those nodes rejoin. They are replaced only after server-replace-after (%s) or codis node remove.",
			strings.Join(awaited, ", "), p.After.Settings.Text("server-replace-after")))
	}
	if p.Before.Settings.Text("on-quorum-loss") == "serve" {
		lines = append(lines, "on-quorum-loss is serve: old nodes that are still running keep serving with the old topology. Stop them all first.")
	} else {
		lines = append(lines, fmt.Sprintf("An old node that is still running serves until its lease expires, at most %s; the recovered cluster waits that long before it changes routing.",
			p.Before.Settings.Duration("lease")))
	}
	return strings.Join(lines, "\n")
}

func removedNodes(p *raftstore.Recovery) []string {
	var left []string
	for _, id := range slices.Sorted(maps.Keys(p.Before.Nodes)) {
		if _, stays := p.After.Nodes[id]; !stays {
			left = append(left, id+" at "+p.Before.Nodes[id].Addr)
		}
	}
	return left
}

func nodes(s *topology.State) string {
	var names []string
	for _, id := range slices.Sorted(maps.Keys(s.Nodes)) {
		if s.Nodes[id].Voter {
			id += " (voter)"
		}
		names = append(names, id)
	}
	return strings.Join(names, ", ")
}

func groups(s *topology.State) string {
	servers := 0
	for _, g := range s.Groups {
		servers += len(g.Servers)
	}
	return fmt.Sprintf("%d with %d servers", len(s.Groups), servers)
}

// inProgress lists the unfinished jobs and promotions.
func inProgress(s *topology.State) string {
	var list []string
	for _, id := range slices.Sorted(maps.Keys(s.Jobs)) {
		if job := s.Jobs[id]; !job.State.Finished() {
			list = append(list, fmt.Sprintf("job %d, %d of %d slots", id, job.Progress.SlotsDone, job.Progress.SlotsTotal))
		}
	}
	for _, id := range slices.Sorted(maps.Keys(s.Groups)) {
		if promotion := s.Groups[id].Promotion; promotion != nil {
			list = append(list, fmt.Sprintf("%s of group %d to %s", promotion.Kind, id, promotion.To))
		}
	}
	if len(list) == 0 {
		return "nothing"
	}
	return strings.Join(list, "; ")
}
