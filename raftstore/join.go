package raftstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/tidwall/redcon"

	"codis/raftstore/peer"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/secure"
)

// contact is what a node answers to CODIS.PEER.
type contact struct {
	cluster, node, peerAddr string
	client                  resp.ClientOptions // how its client port was reached, without a password
}

// errNewNode is returned, with a contact, when the node at an address has no cluster.
var errNewNode = errors.New("has not joined a cluster yet")

// lookUp asks the node at a client address which cluster it is in and where its peer
// port is. The answer is only a hint: the peer port's challenge authenticates the node. So a
// TLS certificate need not be verified here, unless a password is sent.
func (s *Store) lookUp(ctx context.Context, addr string) (contact, error) {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.PeerTimeout)
	defer cancel()
	options := resp.ClientOptions{Addr: addr}
	answer, err := askClientPort(ctx, options, "CODIS.PEER")
	if err != nil && ctx.Err() == nil && !errors.As(err, new(*resp.DialError)) && !errors.As(err, new(*resp.ServerError)) {
		options.TLS = s.cfg.ClientTLS
		options.TLS.On, options.TLS.Unverified = true, true
		if answer, err = askClientPort(ctx, options, "CODIS.PEER"); secure.Refused(err) {
			return contact{}, fmt.Errorf("%s requires a client certificate from its CA: check --tls-cert-file and --tls-key-file (%w)", addr, err)
		}
	}
	if errors.Is(err, resp.ErrAuth) && s.cfg.ClientPassword != "" {
		login := options
		login.Password, login.TLS.Unverified = s.cfg.ClientPassword, false
		answer, err = askClientPort(ctx, login, "CODIS.PEER")
	}
	if server := (*resp.ServerError)(nil); errors.As(err, &server) && server.UnknownCommand() {
		return contact{}, fmt.Errorf("%s does not support CODIS commands: check that it is a codis node and not a redis-server (%w)", addr, err)
	}
	if err != nil {
		return contact{}, err
	}
	words := answer.Strings()
	if len(words) != 3 || topology.CheckAddr(words[2]) != nil {
		return contact{}, fmt.Errorf("%s is not a codis node: unexpected reply to CODIS.PEER", addr)
	}
	found := contact{cluster: words[0], node: words[1], peerAddr: words[2], client: options}
	if found.cluster == "" {
		return found, fmt.Errorf("%s: node %s %w", addr, found.node, errNewNode)
	}
	return found, nil
}

func askClientPort(ctx context.Context, options resp.ClientOptions, command string) (resp.Reply, error) {
	c, err := resp.Dial(ctx, options)
	if err != nil {
		return resp.Reply{}, err
	}
	defer c.Close()
	return c.Do(ctx, command)
}

// checkJoin is for a member that was started with join addresses. Its directory decides which
// cluster it is in, so another cluster at these addresses is only logged. The exception is a
// recovery of its own cluster: the old members must not run beside that.
func (s *Store) checkJoin(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.HeartbeatTimeout)
	defer cancel()
	errs := make([]error, len(s.cfg.Join))
	var asked sync.WaitGroup
	for i, addr := range s.cfg.Join {
		if addr == s.cfg.ClientAdvertise {
			continue // this node does not answer yet
		}
		asked.Go(func() {
			switch found, err := s.lookUp(ctx, addr); {
			case err != nil, found.cluster == s.identity.ClusterID:
			case peer.RecoveredFrom(found.cluster, s.identity.ClusterID):
				errs[i] = s.checkCluster(addr, found.cluster)
			default:
				s.log.Warn("ignoring a join address that leads to another cluster; that node may have lost its directory",
					"address", addr, "its_cluster", found.cluster, "cluster", s.identity.ClusterID)
			}
		})
	}
	asked.Wait()
	return errors.Join(errs...)
}

func (s *Store) checkCluster(addr, cluster string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	ours := s.identity.ClusterID
	if peer.RecoveredFrom(cluster, ours) {
		return fmt.Errorf("%w: cluster %s at %s was recovered from cluster %s, to which %s belongs; delete the directory to join again",
			ErrOtherCluster, cluster, addr, ours, s.cfg.Dir)
	}
	if ours != "" && ours != cluster {
		return fmt.Errorf("%w: %s belongs to node %s of cluster %s, but the node at %s is in cluster %s; correct the address, or use a different directory",
			ErrOtherCluster, s.cfg.Dir, s.identity.NodeID, ours, addr, cluster)
	}
	return nil
}

// beginJoin tries every address once, so that Open can return a refusal, and leaves
// further attempts to a goroutine.
func (s *Store) beginJoin(ctx context.Context) error {
	if s.cfg.BootstrapExpect > 0 {
		// The first attempt cannot be awaited: new nodes answer each other only after Open.
		s.forming.found, s.forming.exists = map[string]string{}, s.identity.ClusterID != "" || s.cfg.Token != ""
		if !s.forming.exists {
			s.port.SetCluster(formingCluster)
		}
		s.log.Info("looking for a cluster to join, or for nodes to bootstrap one with", "addresses", s.cfg.Join, "expect", s.cfg.BootstrapExpect)
		s.spawn(func() { s.keepJoining(s.joinOrBootstrap, 2*s.cfg.RetryMin) })
		return nil
	}
	try := func(ctx context.Context) error { return s.joinAny(ctx, s.cfg.Join) }
	// The leader needs this long to find out whether the node that has the same ID is
	// running.
	ctx, cancel := context.WithTimeout(ctx, 2*s.cfg.PeerTimeout)
	defer cancel()
	err := try(ctx)
	if err == nil {
		return nil
	}
	if final(err) {
		return err
	}
	s.log.Warn("waiting to join a cluster", "addresses", s.cfg.Join, "reason", err)
	s.spawn(func() { s.keepJoining(try, s.cfg.RetryMax) })
	return nil
}

// keepJoining is a goroutine. It tries until the node is a member or is refused for
// good.
func (s *Store) keepJoining(try func(context.Context) error, maxPause time.Duration) {
	logged := time.Now()
	for pause := s.cfg.RetryMin; ; pause = min(2*pause, maxPause) {
		select {
		case <-time.After(pause):
		case <-s.ctx.Done():
			return
		}
		err := try(s.ctx)
		s.joinError.Store(&err)
		switch {
		case err == nil:
			return
		case s.ctx.Err() != nil:
			return
		case final(err):
			s.fail(err)
			return
		case time.Since(logged) >= s.cfg.RetryMax:
			logged = time.Now()
			s.log.Warn("still waiting to join a cluster", "addresses", s.cfg.Join, "reason", err, "next_try_in", pause)
		}
	}
}

// final says whether another try is pointless.
func final(err error) bool {
	return errors.Is(err, ErrJoinRefused) || errors.Is(err, ErrOtherCluster)
}

// joinAny asks at each address until one of them lets this node in or refuses it for
// good.
func (s *Store) joinAny(ctx context.Context, addrs []string) error {
	var errs []error
	for _, addr := range addrs {
		err := s.joinAt(ctx, addr)
		if err == nil || final(err) {
			return err
		}
		errs = append(errs, fmt.Errorf("join at %s: %w", addr, err))
	}
	return errors.Join(errs...)
}

func (s *Store) joinAt(ctx context.Context, addr string) error {
	found, err := s.lookUp(ctx, addr)
	if err != nil {
		return err
	}
	if err := s.checkCluster(addr, found.cluster); err != nil {
		return err
	}
	s.port.SetCluster(found.cluster)
	nodes, err := s.askToJoin(ctx, found)
	if refused(err) {
		// The cluster has no record of this node. So the directory becomes new again,
		// and may be used with another ID.
		if err := s.disk.forget(); err != nil {
			s.log.Error("cannot reset this node's identity after the join was refused", "error", err)
		}
		return fmt.Errorf("%w: %w", ErrJoinRefused, err)
	}
	if err != nil {
		return err
	}
	s.addresses.learnTable(nodes...)
	if err := s.setPhase(phaseMember); err != nil {
		return err
	}
	s.log.Info("joined", "cluster", found.cluster, "id", s.self.ID, "through", addr)
	return nil
}

// askToJoin stores the cluster's ID before it asks: from then on the cluster may
// have this node in its table, whether the answer arrives or not.
func (s *Store) askToJoin(ctx context.Context, through contact) ([]topology.Node, error) {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.ProposeTimeout+s.cfg.PeerTimeout)
	defer cancel()
	c, err := s.port.Dial(ctx, through.peerAddr, peer.Identity{ID: through.node}, peer.KindRPC)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	required, err := requiredBy(ctx, c, through)
	if err != nil {
		return nil, err
	}
	if err := s.checkProtection(required); err != nil {
		return nil, err
	}
	if err := s.setCluster(through.cluster, phaseJoining); err != nil {
		return nil, err
	}
	text, err := json.Marshal(newcomer{Node: s.described(s.format()), Format: int(s.format()), Rejoins: s.cfg.BootstrapExpect > 0, Unnamed: s.cfg.ID == ""})
	if err != nil {
		return nil, err
	}
	var nodes []topology.Node
	err = callOn(ctx, c, &nodes, "JOIN", string(text))
	return nodes, err
}

// setCluster binds a joining directory to the cluster that has proven that it knows
// the secret, or to the one that it bootstraps.
func (s *Store) setCluster(id string, p phase) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	next := s.identity
	next.ClusterID = id
	if next.Phase == phaseJoining { // an earlier attempt may have succeeded meanwhile
		next.Phase = p
	}
	if err := s.disk.setIdentity(next); err != nil {
		return err
	}
	s.identity = next
	return nil
}

// refused says whether the cluster has refused this node for good.
func refused(err error) bool {
	return isCode(err, string(topology.CodeExists)) || isCode(err, string(topology.CodeBadArg)) || isCode(err, codeUnknown)
}

const forwarded = "FORWARDED"

// newcomer is what a node sends when it asks to join.
type newcomer struct {
	topology.Node
	// Format is the newest topology.Format that the node knows. It may be unknown
	// here.
	Format int `json:"format,omitempty"`
	// Rejoins asks to replace the member with this node's ID and peer address. Unnamed says
	// that the ID was generated, so only the address can match.
	Rejoins bool `json:"rejoins,omitempty"`
	Unnamed bool `json:"unnamed,omitempty"`
}

// check refuses a node whose version could not read the cluster's log.
func (n newcomer) check(cluster topology.Format) error {
	if known := topology.Format(n.Format); known < cluster {
		return &topology.Error{Code: topology.CodeBadArg,
			Message: fmt.Sprintf("node %s runs version %s, which supports format %d, but the cluster uses format %d", n.ID, n.Version, known, cluster),
			Hint:    "start it with the version that the other nodes run"}
	}
	return nil
}

// serveJoin adds a node to the table; Raft's configuration follows. Any node may be
// asked. It forwards the request to the leader, but only once.
func (s *Store) serveJoin(ctx context.Context, conn redcon.Conn, args [][]byte) (any, error) {
	if len(args) < 1 || len(args) > 2 {
		return nil, errArguments
	}
	var node newcomer
	if err := json.Unmarshal(args[0], &node); err != nil {
		return nil, errArguments
	}
	ctx, cancel := context.WithTimeoutCause(ctx, s.cfg.ProposeTimeout, ErrNoLeader)
	defer cancel()
	if len(args) == 2 {
		return s.admit(ctx, node)
	}
	var nodes []topology.Node
	err := s.withLeader(ctx, func(leader string) error {
		if leader == s.self.ID {
			var err error
			nodes, err = s.admit(ctx, node)
			return err
		}
		err := s.callJSON(ctx, &nodes, leader, "JOIN", string(args[0]), forwarded)
		if refused(err) {
			return permanent{asTopologyError(err)}
		}
		return err
	})
	return nodes, err
}

// admit adds a node to the table, on the leader, or refuses it. It returns all nodes
// of the table.
func (s *Store) admit(ctx context.Context, node newcomer) ([]topology.Node, error) {
	if s.leases.Load() == nil {
		// A new leader may not know yet that the ID is free again, or what format the
		// cluster goes by.
		return nil, ErrNotLeader
	}
	if err := node.check(s.State().Format); err != nil {
		return nil, permanent{err}
	}
	if s.State().Format < topology.ProtectionFormat {
		node.Protection = topology.Protection{} // it is announced after the upgrade
	}
	if node.Rejoins {
		if err := s.removePredecessor(ctx, node); err != nil {
			return nil, err
		}
	}
	old, member := s.State().Nodes[node.ID]
	if member && old.Incarnation != node.Incarnation {
		return nil, permanent{s.taken(ctx, old)}
	}
	if voters, learners := s.servers(); !member && slices.Contains(slices.Concat(voters, learners), node.ID) {
		// The new node would inherit the vote of the old one, which counts for entries
		// that the new one never had.
		return nil, fmt.Errorf("a removed node %s is still in the Raft configuration: try again shortly", node.ID)
	}
	data, err := topology.Command{Who: "node " + node.ID, At: time.Now().UnixMilli(), Body: topology.NodeJoin{Node: node.Node}}.Encode()
	if err != nil {
		return nil, permanent{err}
	}
	done, err := s.applyHere(ctx, data)
	if err != nil {
		return nil, err
	}
	if err := done.Outcome.Err(); err != nil {
		return nil, permanent{err}
	}
	s.wake()
	var nodes []topology.Node
	for _, member := range s.State().Nodes {
		nodes = append(nodes, member)
	}
	return nodes, nil
}

// taken returns the refusal for an ID that belongs to another node. It says whether
// that node is running.
func (s *Store) taken(ctx context.Context, old topology.Node) *topology.Error {
	refusal := &topology.Error{Code: topology.CodeExists}
	if _, err := s.ask(ctx, old.ID); err == nil {
		refusal.Message = fmt.Sprintf("node ID %s is taken by the node at %s, which is running", old.ID, old.Addr)
		refusal.Hint = "choose another ID"
		return refusal
	}
	refusal.Message = fmt.Sprintf("node ID %s is taken by the node at %s, which is unreachable", old.ID, old.Addr)
	refusal.Hint = fmt.Sprintf("choose another ID, or, if that node is permanently lost, run CODIS.NODE REMOVE %s and try again", old.ID)
	return refusal
}

// asTopologyError turns the refusal of another node into a topology.Error.
func asTopologyError(err error) error {
	var answer *resp.ServerError
	if !errors.As(err, &answer) {
		return err
	}
	return &topology.Error{Code: topology.Code(answer.Code), Message: trimCode(answer)}
}
