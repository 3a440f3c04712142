// Package rotation advances the rotations of the cluster secret and the server password, on the leader. It changes no secret
// itself: each node's keyring (raftstore) and supervisor (fleet) apply the current step from the table. This package verifies a step
// with new connections, and then commits the next one. It stores nothing, so a new leader continues where the last one stopped.
package rotation

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"codis/admin/fleet/supervisor"
	"codis/admin/internal/operation"
	"codis/migrate/redis"
	"codis/raftstore"
	"codis/raftstore/topology"
	"codis/router/resp"
)

const (
	// checkInterval is the pause between two verifications of a step. A step's first verification follows the same pause, so
	// that connections that are being opened with the old value can finish.
	checkInterval = 250 * time.Millisecond
	checkTimeout  = 5 * time.Second
	author        = "secret rotation"
)

// Obstacle is a reason why a step is not complete.
type Obstacle struct {
	// Subject is a node, a server or a job, such as "node n2".
	Subject, Reason string
	// Unreachable is set if the subject does not respond, in which case a forced rotation continues without it.
	Unreachable bool
}

func (o Obstacle) String() string { return o.Subject + " (" + o.Reason + ")" }

// Rotator runs the rotations.
type Rotator struct {
	store *raftstore.Store

	mu      sync.Mutex // guards waiting
	waiting map[topology.SecretKind][]Obstacle
}

// New returns a Rotator for a node.
func New(store *raftstore.Store) *Rotator {
	return &Rotator{store: store, waiting: map[topology.SecretKind][]Obstacle{}}
}

// Waiting returns what a rotation is waiting for. It returns nil on a follower.
func (r *Rotator) Waiting(kind topology.SecretKind) []Obstacle {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.waiting[kind]
}

func (r *Rotator) setWaiting(kind topology.SecretKind, list []Obstacle) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.waiting[kind] = list
}

// Run advances both rotations until ctx is done. The caller must cancel ctx when leadership is lost.
func (r *Rotator) Run(ctx context.Context) {
	var both sync.WaitGroup
	both.Go(func() { r.run(ctx, topology.SecretCluster, r.checkNodes) })
	both.Go(func() { r.run(ctx, topology.SecretServers, r.checkServers) })
	both.Wait()
}

func (r *Rotator) run(ctx context.Context, kind topology.SecretKind, check func(context.Context, *topology.State) []Obstacle) {
	changed, unsubscribe := r.store.Subscribe()
	defer unsubscribe()
	defer r.setWaiting(kind, nil)
	for {
		wake, due := changed, (<-chan time.Time)(nil)
		if r.store.State().Rotations.Of(kind).Running() {
			wake, due = nil, time.After(checkInterval) // poll, because applying a step triggers no notification
		}
		select {
		case <-wake:
		case <-due:
			r.setWaiting(kind, r.advance(ctx, kind, check))
		case <-ctx.Done():
			return
		}
	}
}

// advance commits the next step if the current one is complete, and otherwise returns the obstacles.
func (r *Rotator) advance(ctx context.Context, kind topology.SecretKind, check func(context.Context, *topology.State) []Obstacle) []Obstacle {
	s := r.store.State()
	rotation := s.Rotations.Of(kind)
	checking, cancel := context.WithTimeout(ctx, checkTimeout)
	obstacles := check(checking, s)
	cancel()
	var skipped []string
	if rotation.Force {
		obstacles = slices.DeleteFunc(obstacles, func(o Obstacle) bool {
			if o.Unreachable {
				skipped = append(skipped, o.Subject)
			}
			return o.Unreachable
		})
	}
	// A node that has joined during the check is not verified yet.
	if len(obstacles) > 0 || !maps.Equal(s.Nodes, r.store.State().Nodes) {
		return obstacles
	}
	step := topology.RotationAdvance{Kind: kind, Epoch: rotation.Epoch, Skipped: strings.Join(skipped, ", ")}
	if _, err := r.store.Propose(ctx, topology.Command{Who: author, Body: step}); err != nil {
		return []Obstacle{{Subject: "the quorum", Reason: err.Error()}}
	}
	return nil
}

// checkEach runs check concurrently for each name, and returns the obstacles in the order of the names.
func checkEach(names []string, check func(name string) Obstacle) []Obstacle {
	list := make([]Obstacle, len(names))
	var checks sync.WaitGroup
	for i, name := range names {
		checks.Go(func() { list[i] = check(name) })
	}
	checks.Wait()
	return slices.DeleteFunc(list, func(o Obstacle) bool { return o == Obstacle{} })
}

// checkNodes verifies that every member has stored the current step of the cluster secret's rotation. Nodes that are expected to
// rejoin after a recovery, reset or forced promotion count as unreachable members.
func (r *Rotator) checkNodes(ctx context.Context, s *topology.State) []Obstacle {
	ids := slices.AppendSeq(slices.Clone(s.Fleet.Awaited), maps.Keys(s.Nodes))
	for _, n := range s.Sites.Former {
		ids = append(ids, n.ID)
	}
	slices.Sort(ids)
	obstacles := checkEach(slices.Compact(ids), func(id string) Obstacle {
		switch err := r.store.CheckSecret(ctx, id, s.Rotations.Cluster); {
		case errors.Is(err, raftstore.ErrOldSecret):
			return Obstacle{Subject: "node " + id, Reason: err.Error()}
		case err != nil:
			return unreachable(id)
		}
		return Obstacle{}
	})
	if site := independentSite(s, obstacles); site != "" && s.Rotations.Cluster.Force {
		obstacles = append(obstacles, Obstacle{Subject: "site " + site,
			Reason: "FORCE does not skip site " + site + ", because both sites could then keep serving; restore the link, or remove its nodes"})
	}
	return obstacles
}

func unreachable(node string) Obstacle {
	return Obstacle{Subject: "node " + node, Reason: "unreachable", Unreachable: true}
}

// independentSite returns a site whose unreachable nodes could have a leader of their own, or "". If they missed the cluster secret,
// neither site could tell the other to stop serving.
func independentSite(s *topology.State, obstacles []Obstacle) string {
	if site := s.Sites.FormerServing(); site != "" {
		return site
	}
	for _, site := range s.SiteNames() { // a site that is cut off does not learn that it is no longer the standby
		nodes := s.NodesAt(site)
		missed := slices.DeleteFunc(slices.Clone(nodes), func(id string) bool { return !slices.Contains(obstacles, unreachable(id)) })
		if site != s.Sites.Primary && 2*len(missed) > len(nodes) {
			return site
		}
	}
	return ""
}

// checkServers verifies the current step of the server password's rotation.
func (r *Rotator) checkServers(ctx context.Context, s *topology.State) []Obstacle {
	rotation := s.Rotations.Servers
	// After the barrier, no node can get a lease with an earlier step, so none logs in with the wrong password or reverts a server.
	if _, err := r.store.Barrier(ctx, rotation.Epoch); err != nil {
		return []Obstacle{{Subject: "the nodes", Reason: operation.OneLine(err.Error())}}
	}
	if rotation.Step == topology.RotationSwitching {
		return startedBefore(s, rotation.Epoch)
	}
	owners := map[string]string{}
	for _, m := range s.Fleet.Servers {
		// A removed node changes no password. Its servers matter only while a group still needs them.
		if m.Phase != topology.ServerRetired && (m.Phase == topology.ServerMember || s.Nodes[m.Node].ID != "" || s.Awaits(m.Node)) {
			owners[m.Addr] = m.Node
		}
	}
	obstacles := checkEach(slices.Sorted(maps.Keys(owners)), func(addr string) Obstacle { return checkServer(ctx, s, addr, owners[addr]) })
	for _, addr := range External(s) {
		obstacles = append(obstacles, Obstacle{Subject: "server " + addr, Reason: "it is an external server in a managed group; detach it"})
	}
	return obstacles
}

func checkServer(ctx context.Context, s *topology.State, addr, node string) Obstacle {
	rotation, subject := s.Rotations.Servers, "server "+addr
	c, err := redis.Dial(ctx, redis.NewTarget(s, addr, &topology.Credentials{Password: rotation.New}))
	if errors.Is(err, redis.ErrAuth) && s.Nodes[node].ID == "" && !s.Awaits(node) {
		return Obstacle{Subject: subject, Reason: fmt.Sprintf("its node %s was removed, and no other node has room for its replacement", node)}
	} else if errors.Is(err, redis.ErrAuth) {
		return Obstacle{Subject: subject, Reason: fmt.Sprintf("its node %s has not given it the new password", node)}
	}
	if err == nil {
		defer c.Close()
	}
	if err == nil && !rotation.Overlaps() {
		var replies []resp.Reply
		// AUTH must come first: from Redis 7.2, its failure gets no reply while other replies are pending.
		replies, err = c.Pipeline(ctx, []string{"AUTH", rotation.Old}, []string{"CONFIG", "GET", "requirepass"})
		if err == nil && (replies[0].Err() == nil || len(replies[1].Array) != 2 || !supervisor.HasRetired(replies[1].Array[1].Text(), rotation.New)) {
			return Obstacle{Subject: subject, Reason: fmt.Sprintf("its node %s has not removed the old password", node)}
		}
	}
	switch {
	case err == nil:
		return Obstacle{}
	case errors.Is(err, redis.ErrUnreachable):
		return Obstacle{Subject: subject, Reason: "unreachable", Unreachable: true}
	}
	return Obstacle{Subject: subject, Reason: operation.OneLine(err.Error())}
}

// startedBefore returns the migration batches and promotions that began before an epoch. They may still open connections with the
// password of that time.
func startedBefore(s *topology.State, epoch uint64) (list []Obstacle) {
	for _, id := range slices.Sorted(maps.Keys(s.Jobs)) {
		if batches := s.Jobs[id].Batches; len(batches) > 0 && batches[0].Epoch < epoch {
			reason := "its current batch uses the old password"
			if s.Jobs[id].State == topology.JobPaused {
				reason += "; resume or cancel the job, which FORCE does not skip"
			}
			list = append(list, Obstacle{Subject: fmt.Sprint("job ", id), Reason: reason})
		}
	}
	for _, id := range slices.Sorted(maps.Keys(s.Groups)) {
		if p := s.Groups[id].Promotion; p != nil && p.Epoch < epoch {
			list = append(list, Obstacle{Subject: fmt.Sprint("group ", id), Reason: "a promotion is in progress"})
		}
	}
	return list
}

// External returns the external servers that are attached to managed groups. No supervisor would change their password.
func External(s *topology.State) (addrs []string) {
	for _, id := range slices.Sorted(maps.Keys(s.Groups)) {
		for _, server := range s.Groups[id].Servers {
			if s.Fleet.Manages(id) && !slices.ContainsFunc(s.Fleet.Servers, func(m topology.ManagedServer) bool { return m.Addr == server.Addr }) {
				addrs = append(addrs, server.Addr)
			}
		}
	}
	return addrs
}
