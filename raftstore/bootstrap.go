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

	"github.com/tidwall/redcon"

	"codis/raftstore/peer"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// formingCluster is the cluster ID under which new nodes authenticate to each other.
const formingCluster = "forming"

// roster is the message that new nodes exchange when Config.BootstrapExpect is set.
type roster struct {
	Node   topology.Node `json:"node"`
	Expect int           `json:"expect"`
	// Found is the sorted rosterName of each new node that the sender has found, including itself.
	Found []string `json:"found"`
}

func rosterName(n topology.Node) string { return n.ID + " " + n.Incarnation }

// formation is the state of a new node's search for its cluster. The first node of a roster bootstraps once all nodes on it report
// the same roster. A roster covers a majority of the join addresses and never shrinks, so two nodes cannot both bootstrap.
type formation struct {
	published atomic.Pointer[[]string] // this node's roster.Found

	// Only keepJoining uses these.
	found  map[string]string // join address -> rosterName
	exists bool              // a cluster was seen, so this process never bootstraps
}

// surveyResult describes the node at a join address: a member (cluster), a new node (roster), or neither (err).
type surveyResult struct {
	addr, cluster string
	roster        roster
	err           error
}

func (jn *joiner) serveRoster(context.Context, redcon.Conn, [][]byte) (any, error) {
	r := roster{Node: jn.local.described(jn.format()), Expect: jn.cfg.BootstrapExpect}
	if found := jn.forming.published.Load(); found != nil {
		r.Found = *found
	}
	return r, nil
}

// joinOrBootstrap makes one attempt to join the cluster at the join addresses, or to create it.
func (jn *joiner) joinOrBootstrap(ctx context.Context) error {
	seen := jn.survey(ctx)
	members := slices.DeleteFunc(slices.Clone(seen), func(at surveyResult) bool { return at.cluster == "" })
	var addrs []string
	for _, at := range members {
		jn.forming.exists, addrs = true, append(addrs, at.addr)
		if first := members[0]; at.cluster != first.cluster {
			return fmt.Errorf("%s and %s belong to different clusters (%s, %s); stop the wrong node or correct --join", first.addr, at.addr, first.cluster, at.cluster)
		}
	}
	switch {
	case len(addrs) > 0:
		return jn.joinAny(ctx, addrs)
	case jn.forming.exists:
		return errors.New("no member of the existing cluster is reachable")
	}
	for _, at := range seen {
		if err := jn.local.checkProtection(at.roster.Node.Protection); err != nil {
			return err
		}
	}
	if err := jn.forming.elect(rosterName(jn.self), jn.cfg.BootstrapExpect, seen); err != nil {
		return err
	}
	cluster := newClusterID()
	if err := jn.local.setCluster(cluster, phaseBootstrapping); err != nil {
		return err
	}
	jn.peers.port.SetCluster(cluster)
	if err := errors.Join(jn.bootstrap(), jn.electIfAlone()); err != nil {
		jn.fail(err) // the next start resumes from phaseBootstrapping
		return err
	}
	jn.log.Info("the expected nodes are present: bootstrapping a new cluster", "cluster", cluster)
	return nil
}

// survey queries all join addresses concurrently.
func (jn *joiner) survey(ctx context.Context) []surveyResult {
	ctx, cancel := context.WithTimeout(ctx, 2*jn.cfg.PeerTimeout)
	defer cancel()
	addrs := jn.addresses()
	seen := make([]surveyResult, len(addrs))
	var queries sync.WaitGroup
	for i, addr := range addrs {
		queries.Go(func() {
			found, err := jn.peers.lookUp(ctx, addr)
			seen[i] = surveyResult{addr: addr, cluster: found.cluster, err: err}
			if errors.Is(err, errNewNode) && jn.local.former == nil {
				seen[i].roster, seen[i].err = jn.fetchRoster(ctx, found)
			}
		})
	}
	queries.Wait()
	return seen
}

func (jn *joiner) fetchRoster(ctx context.Context, at contact) (r roster, err error) {
	c, err := jn.peers.port.Dial(ctx, at.peerAddr, peer.Identity{ID: at.node}, peer.KindRPC)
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

// elect updates the roster. It returns nil if self must bootstrap now, and otherwise the reason for waiting.
func (f *formation) elect(self string, expect int, seen []surveyResult) error {
	var absent []string
	var errs []error
	for _, at := range seen {
		switch {
		case errors.As(at.err, new(*resp.DialError)) && f.found[at.addr] == "":
			absent = append(absent, at.addr)
		case at.err != nil: // the node may be a member of a cluster, or have just bootstrapped one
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
