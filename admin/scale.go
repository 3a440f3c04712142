package admin

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"time"

	"codis/admin/fleet"
	"codis/admin/internal/operation"
	"codis/admin/internal/warning"
	"codis/migrate/failover"
	"codis/raftstore/topology"
)

func scaleOperations() []Operation {
	return []Operation{{
		Name: "CODIS.SCALE", HTTP: "scale POST /scale", Takes: TakesServers, AwaitsRules: true, Do: operation.Change((*Ops).scale),
		Help: "Set the number of groups and replicas on managed servers",
		About: "Starts or removes servers on the nodes that run with --servers, distributes the data evenly, and spreads\n" +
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
	in := topology.ScaleInput{Remove: l.Task.Remove}
	if len(l.Task.Add) == 0 {
		in = o.scaleInput(ctx, v.State, l.Task)
	}
	moves, _, err := topology.PlanScale(&grown, in)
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

const (
	// minImbalance is the lowest value of ScaleInput.Tolerance, in bytes.
	minImbalance = 1 << 20
	// scaleSurveyTime limits the measurement for a scale, so that its step has time left for the preflight checks.
	scaleSurveyTime = 40 * time.Second
)

// scaleInput measures the groups for a scale. If that fails, the plan treats all slots alike.
func (o *Ops) scaleInput(ctx context.Context, s *topology.State, t topology.Task) topology.ScaleInput {
	in, health := topology.ScaleInput{Remove: t.Remove, Tolerance: minImbalance}, o.cfg.Health()
	ctx, cancel := context.WithTimeout(ctx, scaleSurveyTime)
	defer cancel()
	var err error
	if in.Load, _, err = o.measure(ctx, s, topology.ByMemory); err != nil {
		o.log.Warn("cannot measure the data for a scale", "error", err)
	}
	for id, c := range o.surveys.contents() { // the sample may have missed the key that fills a group
		if slots := in.Load[id].Slots; slots != nil && health[s.Groups[id].Master].Keys > o.cfg.CountLimit && c.SlotBytes > slots[c.Slot].Bytes {
			slots[c.Slot] = topology.SlotLoad{Bytes: c.SlotBytes}
		}
	}
	var counts []int
	var limits []int64
	for id, slots := range warning.SlotsPerGroup(s) {
		h := health[s.Groups[id].Master]
		if counts, limits = append(counts, slots), append(limits, cmp.Or(h.MaxMemory, h.HostMemory())); warning.NearlyFull(h) {
			in.Full = append(in.Full, id)
		}
	}
	// If the groups have equal slot counts, tolerate more imbalance to keep them equal, because the data of a nearly empty cluster says little
	// about its future distribution. Unequal counts were chosen deliberately, and get no such tolerance.
	if slices.Max(counts)-slices.Min(counts) <= 1 && !hasLargeUnit(s, in.Load) {
		in.Tolerance = max(minImbalance, slices.Min(limits)/20)
	}
	return in
}

// hasRebalanced reports whether a rebalance has completed during a task, and has drained the groups that the task removes.
func hasRebalanced(s *topology.State, t topology.Task) bool {
	owned := warning.SlotsPerGroup(s)
	for _, j := range s.Jobs {
		if j.ID > t.ID && j.Kind == topology.JobRebalance && j.State == topology.JobDone {
			return !slices.ContainsFunc(t.Remove, func(id int) bool { return owned[id] > 0 })
		}
	}
	return false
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
			defer o.colocation.Suspend(ctx)()
			s := o.cfg.Store.State()
			if s.Unassigned() > 0 {
				_, err := o.assignAuto(ctx, who, none{})
				return false, err
			}
			in := o.scaleInput(ctx, s, t)
			moves, bySlots, err := topology.PlanScale(s, in)
			mayNeverConverge := !bySlots || in.Load == nil
			if err != nil || mayNeverConverge && hasRebalanced(s, t) { // sizes keep changing, so another plan would rarely be empty
				return err == nil, err
			}
			moved, err := o.move(ctx, who, Preview{}, MoveOptions{Separate: t.Separate}, topology.JobCreate{Kind: topology.JobRebalance, Moves: moves}, nil, nil)
			return err == nil && moved.Job == nil, withoutForce(err)
		},
	}
}
