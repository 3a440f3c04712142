package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	ucli "github.com/urfave/cli/v2"

	"codis/admin"
	"codis/admin/fleet/supervisor"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// The limits of `codis pod stop`. The chart's terminationGracePeriodSeconds covers their sum.
const (
	podWaitLimit  = 24 * time.Hour
	podDrainLimit = 3 * time.Minute
	podStopLimit  = 80 * time.Second
)

// podCommand returns `codis pod`, the hooks of the Helm chart. It is hidden, because the chart is its only caller.
func podCommand() *ucli.Command {
	size := func(more ...ucli.Flag) []ucli.Flag {
		return slices.Concat(commonFlags(defaultTimeout), more, []ucli.Flag{
			&ucli.StringFlag{Name: "name", Required: true, Usage: "Name of the StatefulSet"},
			&ucli.IntFlag{Name: "nodes", Required: true, Usage: "Number of pods"},
			&ucli.IntFlag{Name: "groups", Required: true, Usage: "Number of groups; 0 leaves the groups and replicas unchanged"},
			&ucli.IntFlag{Name: "replicas", Required: true, Usage: "Replicas per group"},
		})
	}
	return &ucli.Command{Name: "pod", Usage: "Run a hook of the Helm chart", Hidden: true, HideHelpCommand: true, OnUsageError: OnUsageError, Subcommands: []*ucli.Command{
		serverCommand(&ucli.Command{
			Name: "stop", Usage: "Wait until the cluster can do without this pod, hand over its masters and stop its servers",
			Flags: append(commonFlags(20*time.Second), &ucli.BoolFlag{Name: "wait", Usage: "Wait until the pod may stop, as in codis node ok-to-stop"},
				&ucli.DurationFlag{Name: "delay", Usage: "Time for the Service to stop routing to the pod"}),
		}, (*session).stopPod),
		serverCommand(&ucli.Command{
			Name: "vacate", Usage: "Move all servers off the pods that are about to be deleted",
			Flags: size(&ucli.BoolFlag{Name: "if-reachable", Usage: "Succeed if the cluster has no leader"}),
		}, (*session).vacatePods),
		serverCommand(&ucli.Command{
			Name: "scale", Usage: "Wait until the members match the pods, and scale the groups",
			Flags: size(&ucli.StringSliceFlag{Name: "init", Usage: "Apply the setting `NAME=VALUE` if the cluster has no groups yet"},
				&ucli.StringSliceFlag{Name: "set", Usage: "Apply the setting `NAME=VALUE`"}),
		}, (*session).scalePods),
	}}
}

// do sends a command, and waits for the end of a scale.
func (s *session) do(command ...string) error {
	op, _, err := admin.Find(operations(), command)
	if err != nil {
		return err
	}
	s.progress(strings.Join(command, " "))
	if op.Name == "CODIS.SCALE" {
		return s.submitAndFollow(op, command)
	}
	_, err = s.send(op, command...)
	return err
}

// awaitFleet polls the leader's view until pending returns no lines. It fails once there has been no leader for --timeout.
func (s *session) awaitFleet(pending func(admin.Fleet) []string) (last admin.Fleet, err error) {
	led := time.Now()
	_, err = poll(s, "CODIS.SERVERS", func(f admin.Fleet) ([]string, bool, error) {
		if last = f; !f.Live && time.Since(led) > s.c.Duration("timeout") {
			return nil, true, errors.New("the leader is unreachable")
		} else if !f.Live {
			return []string{waitingForLeader}, false, nil
		}
		led = time.Now()
		lines := pending(f)
		return lines, len(lines) == 0, nil
	})
	return last, err
}

// within runs a step with a time limit.
func (s *session) within(limit time.Duration, step func() error) error {
	parent := s.c.Context
	ctx, cancel := context.WithTimeout(parent, limit)
	defer func() { cancel(); s.c.Context = parent }()
	s.c.Context = ctx
	return step()
}

// stopPod stops the servers even if the handover fails, because they would be killed with the container.
func (s *session) stopPod() error {
	cfg, err := s.nodeConfig()
	if err != nil {
		return err
	}
	err = s.within(podWaitLimit, func() error { return s.okToStop([]string{cfg.ID}) })
	time.Sleep(s.c.Duration("delay"))
	if !errors.Is(err, admin.ErrStopUnknown) {
		err = errors.Join(err, s.within(podDrainLimit, func() error { return s.handOver(cfg.ID) }))
	}
	ctx, cancel := context.WithTimeout(s.c.Context, podStopLimit)
	defer cancel()
	_, stopErr := supervisor.Stop(ctx, cfg.Dir)
	return errors.Join(err, stopErr)
}

// handOver drains a node's masters. A node that was drained for its removal leaves the cluster instead. It does so while it can still
// vote, so that the quorum holds however many pods are deleted.
func (s *session) handOver(node string) error {
	f, err := s.awaitFleet(func(admin.Fleet) []string { return nil })
	if err != nil {
		return err
	}
	if m := machineOf(f, node); m.Drain == "all" && m.Drained {
		return s.remove(node)
	}
	if err := s.do("CODIS.NODE", "DRAIN", node, "FORCE"); err != nil {
		return err
	}
	_, err = s.awaitFleet(func(f admin.Fleet) []string {
		if machineOf(f, node).Drained || len(f.Blocked) > 0 && len(f.Activity) == 0 {
			return nil
		}
		return slices.Concat([]string{"handing over the masters"}, f.Activity)
	})
	return err
}

// remove removes a node. It retries, because other pods may be changing the membership too.
func (s *session) remove(node string) (err error) {
	for range 10 {
		err = s.do("CODIS.NODE", "REMOVE", node)
		if refusal, ok := errors.AsType[*resp.ServerError](err); err == nil || ok && refusal.Code == string(topology.CodeNoNode) {
			return nil
		}
		time.Sleep(time.Second)
	}
	return err
}

func machineOf(f admin.Fleet, node string) admin.Machine {
	for _, m := range f.Machines {
		if m.Node == node {
			return m
		}
	}
	return admin.Machine{}
}

// surplus returns the members whose ordinals are beyond --nodes.
func (s *session) surplus(f admin.Fleet) (nodes []string) {
	for _, c := range f.StopChecks { // unlike Machines, it lists every member
		suffix, found := strings.CutPrefix(c.Node, s.c.String("name")+"-")
		if ordinal, err := strconv.Atoi(suffix); found && err == nil && ordinal >= s.c.Int("nodes") {
			nodes = append(nodes, c.Node)
		}
	}
	return nodes
}

func runningTask(f admin.Fleet) []string {
	if f.Task != nil && f.Task.State == "running" {
		return slices.Concat([]string{taskLine(f.Task)}, f.Activity, f.Blocked)
	}
	return nil
}

// vacatePods first removes the surplus groups and replicas, to make room for the servers that move.
func (s *session) vacatePods() error {
	f, err := s.awaitFleet(func(f admin.Fleet) []string {
		if s.surplus(f) == nil {
			return nil
		}
		return runningTask(f)
	})
	if err != nil && s.c.Bool("if-reachable") {
		return s.printLines("skipped: " + err.Error())
	}
	leaving := slices.DeleteFunc(s.surplus(f), func(node string) bool { return machineOf(f, node).Node == "" })
	if err != nil || len(leaving) == 0 {
		return err
	}
	if groups, replicas := min(f.Groups, s.c.Int("groups")), min(f.Replicas, s.c.Int("replicas")); groups > 0 && (groups < f.Groups || replicas < f.Replicas) {
		if err := s.do("CODIS.SCALE", "GROUPS", fmt.Sprint(groups), "REPLICAS", fmt.Sprint(replicas)); err != nil {
			return err
		}
	}
	for i, node := range leaving {
		if err := s.do("CODIS.NODE", "DRAIN", node, "ALL"); err != nil {
			for _, node := range leaving[:i] { // the pods stay
				err = errors.Join(err, s.do("CODIS.NODE", "UNDRAIN", node))
			}
			return err
		}
	}
	_, err = s.awaitFleet(func(f admin.Fleet) []string {
		if slices.ContainsFunc(leaving, func(node string) bool { return !machineOf(f, node).Drained }) {
			return slices.Concat([]string{"draining " + strings.Join(leaving, ", ")}, f.Activity, f.Blocked)
		}
		return nil
	})
	return err
}

// scalePods waits for the pods that join and leave, and then scales the groups.
func (s *session) scalePods() error {
	f, err := s.awaitFleet(s.awaitedPods)
	for start := time.Now(); err != nil && s.client == nil && !s.interrupted() && time.Since(start) < s.c.Duration("timeout"); {
		time.Sleep(time.Second) // no pod listens yet
		f, err = s.awaitFleet(s.awaitedPods)
	}
	if err != nil {
		return err
	}
	for _, node := range s.surplus(f) { // its pod was killed before it could leave; refused if the node has a master
		if err := s.remove(node); err != nil {
			return err
		}
	}
	for _, setting := range s.c.StringSlice("init") {
		if name, value, _ := strings.Cut(setting, "="); f.Groups == 0 {
			if err := s.do("CODIS.CONFIG", "SET", name, value); err != nil {
				return err
			}
		}
	}
	if settings := s.c.StringSlice("set"); len(settings) > 0 {
		command := []string{"CODIS.CONFIG", "SET"}
		for _, setting := range settings {
			name, value, _ := strings.Cut(setting, "=")
			command = append(command, name, value)
		}
		if err := s.do(command...); err != nil {
			return err
		}
	}
	// Setting the groups also rebalances the slots, so an upgrade that changes no size must not do it.
	switch groups, replicas := s.c.Int("groups"), s.c.Int("replicas"); {
	case groups == 0:
	case groups != f.Groups || replicas != f.Replicas || f.Task != nil && f.Task.Kind == "scale" && f.Task.State != "done":
		return s.do("CODIS.SCALE", "GROUPS", fmt.Sprint(groups), "REPLICAS", fmt.Sprint(replicas))
	case slices.ContainsFunc(f.Machines, func(m admin.Machine) bool { return m.Up && m.Drain == "" && len(m.Servers) == 0 }):
		return s.do("CODIS.SCALE")
	}
	return nil
}

// awaitedPods describes what must happen before a scale can start.
func (s *session) awaitedPods(f admin.Fleet) []string {
	lines, surplus, up := runningTask(f), s.surplus(f), 0
	for _, m := range f.Machines {
		if m.Up && slices.Contains(surplus, m.Node) {
			lines = append(lines, "waiting for node "+m.Node+" to stop")
		} else if m.Up {
			up++
		}
	}
	if up < s.c.Int("nodes") {
		lines = append(lines, fmt.Sprintf("%d of %d nodes are up", up, s.c.Int("nodes")))
	}
	return lines
}
