package admin

import (
	"context"
	"errors"
	"maps"
	"strconv"

	"codis/admin/fleet"
	"codis/admin/internal/operation"
	"codis/migrate/failover"
	"codis/raftstore/topology"
)

func scaleOperations() []Operation {
	return []Operation{{
		Name: "CODIS.SCALE", HTTP: "scale POST /scale", Takes: TakesServers, AwaitsRules: true, Do: operation.Change((*Ops).scale),
		Help: "Set the number of groups and replicas on managed servers",
		About: "Starts or removes servers on the nodes that run with --servers, distributes the slots evenly, and spreads\n" +
			"servers and masters across the nodes. Without options, it only spreads them. CODIS.SERVERS shows the progress.",
		Examples: []string{"codis scale --groups 3 --replicas 1", "codis scale --groups 6 --dry-run", "codis scale --convert"},
	}, {
		Name: "CODIS.SCALE", Sub: "CANCEL", Takes: TakesServers, Do: operation.Change((*Ops).serverCancel),
		Help: "Cancel the running scale, restart or restore",
	}}
}

// Scale is the desired size of the cluster.
type Scale struct {
	Groups   *Count        `syntax:"[GROUPS n]" json:"groups" doc:"Total number of groups, including external ones; default: unchanged"`
	Replicas *ReplicaCount `syntax:"[REPLICAS n]" json:"replicas" doc:"Replicas per managed group; default: unchanged, initially 1"`
	Convert  bool          `syntax:"[CONVERT]" json:"convert" doc:"Migrate all slots of external groups to managed groups, and delete the external groups"`
	Separate bool          `syntax:"[SEPARATE]" json:"separate" doc:"Migrate even if that separates keys that applications use together, which breaks those applications"`
	Preview
}

func (r Scale) Validate() error {
	if r.Groups != nil && *r.Groups > topology.SlotCount {
		return operation.BadArg("a cluster can use at most %d groups, one per slot", topology.SlotCount)
	}
	return nil
}

// ReplicaCount is a number of replicas per group.
type ReplicaCount int

// maxReplicas leaves room in a group for temporary replicas.
const maxReplicas = topology.MaxServers / 2

func (c *ReplicaCount) ParseArg(arg string) error {
	n, err := strconv.Atoi(arg)
	if err != nil || n < 0 || n > maxReplicas {
		return operation.BadArg("%s is not a number of replicas from 0 to %d", operation.Quote(arg), maxReplicas)
	}
	*c = ReplicaCount(n)
	return nil
}

// Planned is the reply to a request that continues in the background.
type Planned struct {
	operation.Named
	Task  *uint64      `json:"task" doc:"ID of the task that was started; null for a dry run or a drain"`
	Steps List[string] `json:"steps" doc:"Expected steps"`
	Notes List[string] `json:"notes" resp:"-" doc:"Side effects and warnings"`
}

func (o *Ops) scale(ctx context.Context, who Caller, r Scale) (Planned, error) {
	want := fleet.Scale{Replicas: (*int)(r.Replicas), Convert: r.Convert, Separate: r.Separate}
	if r.Groups != nil {
		want.Groups = int(*r.Groups)
	}
	return o.submit(ctx, who, r.Preview, func(v fleet.View) (fleet.Change, error) {
		change, err := v.Scale(want)
		if err == nil {
			err = o.checkScale(ctx, v, change.Layout)
		}
		return change, err
	})
}

// checkScale runs the preflight checks for the rebalance that scaling will start, except those that need the new servers.
func (o *Ops) checkScale(ctx context.Context, v fleet.View, l topology.Layout) error {
	if !l.Task.Rebalance || v.State.Unassigned() > 0 {
		return nil
	}
	grown := *v.State
	grown.Groups = maps.Clone(grown.Groups)
	for _, id := range l.Task.Add {
		grown.Groups[id] = topology.Group{ID: id}
	}
	moves, err := topology.PlanRebalance(&grown, topology.RebalanceInput{By: topology.BySlots, Weights: weightsOf(&grown, l.Task)})
	if err != nil {
		return err
	}
	job := topology.JobCreate{Kind: topology.JobRebalance, Moves: moves}
	if _, _, err := o.separation(ctx, job, l.Task.Separate); err != nil || len(l.Task.Add) > 0 {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, o.cfg.PreflightTimeout)
	defer cancel()
	return withoutForce(checksError(o.preflight(ctx, job)))
}

// withoutForce removes the hint from a preflight error, because it mentions options that CODIS.SCALE lacks.
func withoutForce(err error) error {
	if e := (*topology.Error)(nil); errors.As(err, &e) && e.Code == CodeServer {
		return operation.Refuse(CodeServer, "", "%s", e.Message)
	}
	return err
}

func weightsOf(s *topology.State, t topology.Task) Weights {
	weights := Weights{}
	for _, id := range t.Remove {
		if _, exists := s.Groups[id]; exists {
			weights[id] = 0
		}
	}
	return weights
}

func (o *Ops) submit(ctx context.Context, who Caller, p Preview, r fleet.Request) (Planned, error) {
	if o.cfg.Fleet == nil {
		return Planned{}, fleet.ErrUnmanaged
	}
	if p.DryRun {
		change, err := o.cfg.Fleet.Preview(ctx, r)
		return Planned{Steps: change.Steps}, err
	}
	change, err := o.cfg.Fleet.Submit(ctx, who.Name, r)
	return Planned{Task: &change.Layout.Task.ID, Steps: change.Steps}, err
}

// FleetOperations returns the operations with which the leader reconciles managed servers.
func (o *Ops) FleetOperations() fleet.Operations {
	who := newCaller(fleet.Author)
	return fleet.Operations{
		AddGroup: func(ctx context.Context, m topology.ManagedServer) error {
			_, err := o.groupAdd(ctx, who, NewGroup{ID: GroupID(m.Group), Servers: []Addr{Addr(m.Addr)}, Auth: &Auth{Password: o.cfg.Store.State().Fleet.Password}})
			return err
		},
		Promote: func(ctx context.Context, m topology.ManagedServer, reason string) error {
			_, err := o.cfg.Promoter.Promote(ctx, failover.Promote{Group: m.Group, Addr: m.Addr, Who: who.Name, Reason: reason})
			return err
		},
		Replace: func(ctx context.Context, m topology.ManagedServer) error {
			_, err := o.cfg.Promoter.Replace(ctx, failover.Replace{Group: m.Group, Addr: m.Addr, Who: who.Name})
			return err
		},
		Rebalance: func(ctx context.Context, t topology.Task) (bool, error) {
			defer o.suspendAutoRules(ctx)()
			s := o.cfg.Store.State()
			if s.Unassigned() > 0 {
				_, err := o.assignAuto(ctx, who, none{})
				return false, err
			}
			moved, err := o.rebalance(ctx, who, Rebalance{Weights: weightsOf(s, t), MoveOptions: MoveOptions{Separate: t.Separate}})
			return err == nil && moved.Job == nil, withoutForce(err)
		},
	}
}
