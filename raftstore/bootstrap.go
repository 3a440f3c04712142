package raftstore

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
	"github.com/tidwall/redcon"

	"codis/raftstore/peer"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// formingCluster is the cluster ID under which new nodes authenticate to each other.
const formingCluster = "forming"

// roster is what a new node with Config.BootstrapExpect tells the others.
type roster struct {
	Node   topology.Node `json:"node"`
	Expect int           `json:"expect"`
	// Found lists the rosterName of each new node that it has found, itself included, sorted.
	Found []string `json:"found"`
}

func rosterName(n topology.Node) string { return n.ID + " " + n.Incarnation }

// formation is a new node's search for its cluster. The first node of a roster bootstraps
// once all nodes on it report the same roster. A roster covers a majority of the join
// addresses and never drops one, so two nodes cannot both get that agreement.
type formation struct {
	published atomic.Pointer[[]string] // roster.Found

	// Only keepJoining uses these.
	found  map[string]string // join address -> rosterName
	exists bool              // a cluster was seen, so this process never bootstraps
}

// sighting is what answered at a join address: a member, a new node, or neither.
type sighting struct {
	addr, cluster string
	roster        roster
	err           error
}

func (s *Store) serveRoster(context.Context, redcon.Conn, [][]byte) (any, error) {
	r := roster{Node: s.described(s.format()), Expect: s.cfg.BootstrapExpect}
	if found := s.forming.published.Load(); found != nil {
		r.Found = *found
	}
	return r, nil
}

// joinOrBootstrap makes one attempt to join the cluster at the join addresses, or to create it.
func (s *Store) joinOrBootstrap(ctx context.Context) error {
	seen := s.survey(ctx)
	members := slices.DeleteFunc(slices.Clone(seen), func(at sighting) bool { return at.cluster == "" })
	var addrs []string
	for _, at := range members {
		s.forming.exists, addrs = true, append(addrs, at.addr)
		if first := members[0]; at.cluster != first.cluster {
			return fmt.Errorf("%s and %s belong to different clusters (%s, %s); stop the wrong node or correct --join", first.addr, at.addr, first.cluster, at.cluster)
		}
	}
	switch {
	case len(addrs) > 0:
		return s.joinAny(ctx, addrs)
	case s.forming.exists:
		return errors.New("no member of the existing cluster is reachable")
	}
	for _, at := range seen {
		if err := s.checkProtection(at.roster.Node.Protection); err != nil {
			return err
		}
	}
	if err := s.forming.elect(rosterName(s.self), s.cfg.BootstrapExpect, seen); err != nil {
		return err
	}
	cluster := newClusterID()
	if err := s.setCluster(cluster, phaseBootstrapping); err != nil {
		return err
	}
	s.port.SetCluster(cluster)
	if err := errors.Join(s.bootstrap(), s.hurryElection()); err != nil {
		s.fail(err) // the next start resumes from phaseBootstrapping
		return err
	}
	s.log.Info("the expected nodes are present: bootstrapping a new cluster", "cluster", cluster)
	return nil
}

// survey queries all join addresses concurrently.
func (s *Store) survey(ctx context.Context) []sighting {
	ctx, cancel := context.WithTimeout(ctx, 2*s.cfg.PeerTimeout)
	defer cancel()
	seen := make([]sighting, len(s.cfg.Join))
	var asked sync.WaitGroup
	for i, addr := range s.cfg.Join {
		asked.Go(func() {
			found, err := s.lookUp(ctx, addr)
			seen[i] = sighting{addr: addr, cluster: found.cluster, err: err}
			if errors.Is(err, errNewNode) {
				seen[i].roster, seen[i].err = s.askRoster(ctx, found)
			}
		})
	}
	asked.Wait()
	return seen
}

func (s *Store) askRoster(ctx context.Context, at contact) (r roster, err error) {
	c, err := s.port.Dial(ctx, at.peerAddr, peer.Identity{ID: at.node}, peer.KindRPC)
	if errors.Is(err, peer.ErrOtherCluster) {
		return r, fmt.Errorf("node %s is joining a cluster, or was started without --bootstrap-expect", at.node)
	}
	if err != nil {
		return r, err
	}
	defer c.Close()
	err = callOn(ctx, c, &r, "ROSTER")
	return r, err
}

// elect updates the roster. It returns nil if self must bootstrap now, or else what it waits for.
func (f *formation) elect(self string, expect int, seen []sighting) error {
	var absent []string
	var errs []error
	for _, at := range seen {
		switch {
		case errors.As(at.err, new(*resp.DialError)) && f.found[at.addr] == "":
			absent = append(absent, at.addr)
		case at.err != nil: // it may be a member, or have just bootstrapped
			errs = append(errs, at.err)
		case at.roster.Expect != expect:
			errs = append(errs, fmt.Errorf("%s has --bootstrap-expect %d, this node has %d", at.addr, at.roster.Expect, expect))
		default:
			f.found[at.addr] = rosterName(at.roster.Node)
		}
	}
	names := slices.AppendSeq([]string{self}, maps.Values(f.found))
	slices.Sort(names)
	names = slices.Compact(names)
	f.published.Store(&names)
	if len(errs) > 0 {
		return errors.Join(errs...)
	}
	if needed := max(expect, (len(names)+len(absent))/2+1); len(names) < needed {
		return fmt.Errorf("found %d of the %d nodes needed to bootstrap; unreachable join addresses: %v", len(names), needed, absent)
	}
	for _, at := range seen {
		if at.err == nil && rosterName(at.roster.Node) != self && !slices.Equal(at.roster.Found, names) {
			return fmt.Errorf("%s has not found the same nodes yet; all nodes need the same --join list", at.addr)
		}
	}
	if first, _, _ := strings.Cut(names[0], " "); names[0] != self {
		return fmt.Errorf("node %s is about to bootstrap the cluster", first)
	}
	return nil
}

func newClusterID() string { return strings.ToLower(rand.Text()) }

// bootstrap makes this node the only voter of a new Raft cluster.
func (s *Store) bootstrap() error {
	first := raft.Server{Suffrage: raft.Voter, ID: raft.ServerID(s.self.ID), Address: raft.ServerAddress(s.self.ID)}
	if err := s.raft.BootstrapCluster(raft.Configuration{Servers: []raft.Server{first}}).Error(); err != nil {
		return fmt.Errorf("bootstrap in %s: %w", s.cfg.Dir, err)
	}
	return nil
}

// removePredecessor runs on the leader. It removes the member that a new node was before it
// lost its directory, provided that the new node answers at that member's peer address and the
// member answers nowhere. The new node then joins without a vote, like any other.
func (s *Store) removePredecessor(ctx context.Context, node newcomer) error {
	for _, old := range s.State().Nodes {
		if old.PeerAddr != node.PeerAddr || old.Incarnation == node.Incarnation || old.ID != node.ID && !node.Unnamed {
			continue
		}
		if _, err := s.ask(ctx, old.ID); err == nil {
			continue
		}
		c, err := s.dialNode(ctx, node.Node, peer.KindRPC)
		if err != nil {
			return err
		}
		c.Close()
		if err := s.RemoveNode(ctx, Removal{ID: old.ID, Who: "node " + node.ID + ", rejoining with an empty directory"}); err != nil {
			return permanent{err}
		}
	}
	return nil
}
