package raftstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"time"

	"codis/raftstore/peer"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/secure"
)

// peerClient locates other nodes and calls them.
type peerClient struct {
	*core
	local *localNode

	port      *peer.Port
	addresses *addresses
	contacts  contacts
	idle      idleConns
	lapsed    lapsedNodes
	// timedOut holds, by node ID, when a dial to a node at another site timed out, until a later one succeeds.
	timedOut sync.Map
}

// contact is a node's reply to CODIS.PEER.
type contact struct {
	cluster, node, peerAddr string
	client                  resp.ClientOptions // options used to reach its client port, minus the password
}

// errNewNode is returned, along with the node's contact details, when the node at an address has not joined a cluster.
var errNewNode = errors.New("has not joined a cluster yet")

// errUnknownNode is returned when no address of a node is known.
var errUnknownNode = errors.New("no known address for node")

// errNotSent is returned when a call never reached the peer.
var errNotSent = errors.New("not sent")

// lookUp queries a client address for the node's cluster and peer address. The reply is only a hint, since the peer
// handshake authenticates the node. So the TLS certificate is verified only if a password is sent.
func (pc *peerClient) lookUp(ctx context.Context, addr string) (contact, error) {
	ctx, cancel := context.WithTimeout(resp.WithNetwork(ctx, pc.cfg.Network), pc.cfg.PeerTimeout)
	defer cancel()
	options := resp.ClientOptions{Addr: addr}
	reply, err := queryClientPort(ctx, options, "CODIS.PEER")
	if err != nil && ctx.Err() == nil && !errors.As(err, new(*resp.DialError)) && !errors.As(err, new(*resp.ServerError)) {
		options.TLS = pc.cfg.ClientTLS
		options.TLS.On, options.TLS.Unverified = true, true
		if reply, err = queryClientPort(ctx, options, "CODIS.PEER"); secure.Refused(err) {
			return contact{}, fmt.Errorf("%s requires a client certificate from its CA: check --tls-cert-file and --tls-key-file (%w)", addr, err)
		}
	}
	if errors.Is(err, resp.ErrAuth) && pc.cfg.ClientPassword != "" {
		login := options
		login.Password, login.TLS.Unverified = pc.cfg.ClientPassword, false
		reply, err = queryClientPort(ctx, login, "CODIS.PEER")
	}
	if server := (*resp.ServerError)(nil); errors.As(err, &server) && server.UnknownCommand() {
		return contact{}, fmt.Errorf("%s does not support CODIS commands: check that it is a codis node and not a redis-server (%w)", addr, err)
	}
	if err != nil {
		return contact{}, err
	}
	fields := reply.Strings()
	if len(fields) != 3 || topology.CheckAddr(fields[2]) != nil {
		return contact{}, fmt.Errorf("%s is not a codis node: unexpected reply to CODIS.PEER", addr)
	}
	found := contact{cluster: fields[0], node: fields[1], peerAddr: fields[2], client: options}
	if found.cluster == "" {
		return found, fmt.Errorf("%s: node %s %w", addr, found.node, errNewNode)
	}
	return found, nil
}

// lookUpMember is lookUp, but rejects a node of another cluster.
func (pc *peerClient) lookUpMember(ctx context.Context, addr string) (contact, error) {
	found, err := pc.lookUp(ctx, addr)
	if err != nil {
		return found, err
	}
	return found, pc.local.checkCluster(addr, found.cluster)
}

// status asks a node for its status.
func (pc *peerClient) status(ctx context.Context, id string) (peerStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, pc.cfg.PeerTimeout)
	defer cancel()
	var status peerStatus
	err := pc.callJSON(ctx, &status, id, "STATUS")
	return status, err
}

// call runs one command on a peer. It dials a new connection each time, because a failure on a pooled one would leave the outcome
// unknown.
func (pc *peerClient) call(ctx context.Context, id string, args ...string) ([]byte, error) {
	c, err := pc.dial(ctx, id, peer.KindRPC)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errNotSent, err)
	}
	defer c.Close()
	reply, err := peer.Call(ctx, c, args...)
	if err != nil {
		return nil, fmt.Errorf("node %s: %w", id, err)
	}
	return reply, nil
}

// callJSON is call with a JSON reply.
func (pc *peerClient) callJSON(ctx context.Context, into any, id string, args ...string) error {
	text, err := pc.call(ctx, id, args...)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(text, into); err != nil {
		return fmt.Errorf("node %s: reply of %s: %w", id, args[0], err)
	}
	return nil
}

// dial connects to a node by ID and verifies its incarnation. Otherwise a different node that has taken over the address could
// receive the messages, and its vote would count twice.
func (pc *peerClient) dial(ctx context.Context, id string, kind peer.Kind) (net.Conn, error) {
	c, err := pc.dialByID(ctx, id, kind)
	pc.local.keys.noteRejection(err)
	if err == nil {
		pc.timedOut.Delete(id)
	} else if cause := errors.Join(err, ctx.Err()); errors.Is(cause, context.DeadlineExceeded) || errors.Is(cause, os.ErrDeadlineExceeded) {
		pc.redial(id)
	}
	if errors.Is(err, peer.ErrRecovered) && !pc.local.supersede() {
		pc.local.leave(ErrLeftBehind)
	}
	if wrap := pc.cfg.seams.wrap; wrap != nil && err == nil {
		c = wrap(id, c)
	}
	return c, err
}

// redial adds a node at another site to timedOut, and dials it in the background until it is back.
func (pc *peerClient) redial(id string) {
	remote := func() bool {
		nodes := pc.state().Nodes
		n, member := nodes[id]
		return member && n.Site != nodes[pc.self.ID].Site
	}
	since := time.Now()
	if !remote() {
		return
	}
	if _, known := pc.timedOut.LoadOrStore(id, since); known {
		return
	}
	pc.spawn(func() {
		defer pc.timedOut.CompareAndDelete(id, since)
		for {
			if period.Sleep(pc.ctx, redialInterval) != nil {
				return
			}
			if current, _ := pc.timedOut.Load(id); current != since || !remote() {
				return
			}
			pc.statuses(pc.ctx, []string{id}, nil)
		}
	})
}

const redialInterval = 500 * time.Millisecond

func (pc *peerClient) dialByID(ctx context.Context, id string, kind peer.Kind) (net.Conn, error) {
	if id == pc.self.ID {
		return pc.port.Dial(ctx, pc.port.Addr(), peer.Identity{ID: id, Incarnation: pc.self.Incarnation}, kind)
	}
	records := pc.addresses.find(id)
	if len(records) == 0 {
		return nil, fmt.Errorf("%w %s", errUnknownNode, id)
	}
	if len(records) == 1 {
		return pc.dialNode(ctx, records[0], kind)
	}
	return pc.dialFirst(ctx, records, kind)
}

func (pc *peerClient) dialNode(ctx context.Context, node topology.Node, kind peer.Kind) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, pc.cfg.PeerTimeout)
	defer cancel()
	return pc.port.Dial(ctx, node.PeerAddr, peer.Identity{ID: node.ID, Incarnation: node.Incarnation}, kind)
}

// dialFirst dials all addresses of a node concurrently, so that a dead one does not delay heartbeats.
func (pc *peerClient) dialFirst(ctx context.Context, records []topology.Node, kind peer.Kind) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		conn net.Conn
		err  error
	}
	results := make([]result, len(records))
	var dials sync.WaitGroup
	for i, node := range records {
		dials.Go(func() {
			conn, err := pc.dialNode(ctx, node, kind)
			if results[i] = (result{conn, err}); err == nil {
				cancel() // abort the other dials
			}
		})
	}
	dials.Wait()
	var first net.Conn
	var errs []error
	for _, r := range results {
		switch {
		case r.err != nil:
			errs = append(errs, r.err)
		case first == nil:
			first = r.conn
		default:
			r.conn.Close()
		}
	}
	if first != nil {
		return first, nil
	}
	return nil, errors.Join(errs...)
}

func queryClientPort(ctx context.Context, options resp.ClientOptions, command string) (resp.Reply, error) {
	c, err := resp.Dial(ctx, options)
	if err != nil {
		return resp.Reply{}, err
	}
	defer c.Close()
	return c.Do(ctx, command)
}

// callOn is callJSON on an open connection.
func callOn(ctx context.Context, c net.Conn, into any, args ...string) error {
	text, err := peer.Call(ctx, c, args...)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(text, into); err != nil {
		return fmt.Errorf("reply of %s: %w", args[0], err)
	}
	return nil
}

// encodeMessage returns the JSON of an RPC argument. It panics if message cannot be encoded.
func encodeMessage(message any) string {
	text, err := json.Marshal(message)
	if err != nil {
		panic("raftstore: " + err.Error())
	}
	return string(text)
}
