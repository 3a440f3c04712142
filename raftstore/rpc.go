package raftstore

import (
	"context"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"iter"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/tidwall/redcon"

	"codis/raftstore/lease"
	"codis/raftstore/peer"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// peerStatus is the reply to STATUS.
type peerStatus struct {
	Node    topology.Node `json:"node"`
	Leader  string        `json:"leader"`
	Applied uint64        `json:"applied"` // last index applied by the FSM
	Epoch   uint64        `json:"epoch"`   // epoch of the published table
	// Required is the client authentication that the node requires of a new member.
	Required topology.Protection `json:"required,omitzero"`
	// Format is the format that the node's cluster uses.
	Format int `json:"format,omitempty"`
	// LastTerm and LastIndex identify the end of the node's log. Quiet is the time since its last message from a leader.
	LastTerm  uint64        `json:"last_term,omitempty"`
	LastIndex uint64        `json:"last_index,omitempty"`
	Quiet     time.Duration `json:"quiet,omitempty"`
	// OldSecret reports that the node still accepts the previous cluster secret.
	OldSecret bool `json:"old_secret,omitempty"`
}

// startRPC serves these commands on authenticated peer connections:
//
//	STATUS                       -> peerStatus
//	JOIN node [FORWARDED]        -> the cluster's nodes
//	ROSTER                       -> roster; between new nodes
//	ANNOUNCE greeting            -> greeting
//	PROPOSE command              -> applied; leader only
//	ADMIN caller arg [arg ...]   -> the raw reply; leader only
//	ASK query                    -> the router's reply; see AskNodes
//	RENEW renewal                -> granted; leader only
//	ACK renewal                  -> an empty granted; leader only
//	GIVEBACK renewal             -> an empty granted; leader only
//	PRESENCE known               -> Presence, once it differs from known or after a second
//	TAKEOVER node who            -> OK; see TakeOver
//
// A node that has only a token can send:
//
//	REDEEM token incarnation     -> the cluster secret
//	INVITATION token incarnation -> Invitation
func (s *Store) startRPC() {
	s.serveRPC(s.peers.port.RPC(), handlers{
		"status": s.serveStatus, "join": s.leadership.serveJoin, "announce": s.discovery.serveAnnounce, "propose": s.proposer.servePropose, "admin": s.proposer.serveAdmin,
		"renew": s.leadership.serveLease("RENEW"), "ack": s.leadership.serveLease("ACK"), "giveback": s.leadership.serveLease("GIVEBACK"), "presence": s.presence.servePresence,
		"ask": s.serveAsk, "roster": s.joiner.serveRoster, "takeover": s.local.serveTakeover,
	})
	s.serveRPC(s.peers.port.Newcomers(), handlers{"redeem": s.serveRedeem, "invitation": s.serveInvitation})
}

type handlers map[string]func(context.Context, redcon.Conn, [][]byte) (any, error)

// serveRPC serves commands on a listener's connections.
func (s *Store) serveRPC(from net.Listener, commands handlers) {
	mux := redcon.NewServeMux()
	for name, handle := range commands {
		mux.HandleFunc(name, func(conn redcon.Conn, cmd redcon.Command) {
			s.peers.lapsed.noteCall(callerOf(conn), s.now())
			reply, err := handle(s.ctx, conn, cmd.Args[1:])
			writeReply(conn, reply, err)
		})
	}
	server := redcon.NewServer(s.peers.port.Addr(), mux.ServeRESP, nil, nil)
	s.spawn(func() {
		// Serve returns when the port is closed.
		if err := server.Serve(from); err != nil {
			s.log.Error("the peer RPC server stopped", "error", err)
		}
	})
}

// errArguments is returned for a malformed request, typically from another version.
var errArguments = errors.New("invalid arguments")

// writeReply writes a []byte result verbatim, any other result as JSON, and an error with its code.
func writeReply(conn redcon.Conn, reply any, err error) {
	raw, isRaw := reply.([]byte)
	if err == nil && !isRaw {
		raw, err = json.Marshal(reply)
	}
	var refusal *topology.Error
	switch {
	case err == nil:
		conn.WriteBulk(raw)
	case errors.As(err, &refusal):
		conn.WriteError(refusal.Error())
	case errors.Is(err, ErrNotLeader):
		conn.WriteError(codeNotLeader + " " + err.Error())
	case errors.Is(err, lease.ErrCopy):
		conn.WriteError(codeCopy + " " + err.Error())
	case errors.Is(err, topology.ErrUnknownCommand), errors.Is(err, errArguments):
		conn.WriteError(codeUnknown + " " + err.Error())
	default:
		conn.WriteError("ERR " + err.Error())
	}
}

func (s *Store) serveStatus(context.Context, redcon.Conn, [][]byte) (any, error) {
	term, index := s.lastEntry()
	return peerStatus{
		Format: int(s.state().Format), LastTerm: term, LastIndex: index, Quiet: time.Since(s.raft.LastContact()),
		Node: s.self, Leader: s.leaderID(), Applied: s.table.applied.Load(), Epoch: s.state().Epoch,
		Required: s.state().Protection().Union(*s.local.protection.Load()), OldSecret: len(s.keys.current()) > 1,
	}, nil
}

// callerOf returns the ID of the node that a connection comes from.
func callerOf(conn redcon.Conn) string { return peer.From(conn.NetConn()) }

// Error codes of the peer RPC, in addition to topology.Code.
const (
	codeNotLeader = "NOTLEADER" // the peer is not the leader
	codeUnknown   = "UNKNOWN"   // the peer does not know the command
	codeCopy      = "TWIN"      // lease.ErrCopy
)

// isCode reports whether err is an error reply with the given code.
func isCode(err error, code string) bool {
	var reply *resp.ServerError
	return errors.As(err, &reply) && reply.Code == code
}

// trimCode returns an error reply's text without its code.
func trimCode(reply *resp.ServerError) string {
	return strings.TrimPrefix(reply.Text, reply.Code+" ")
}

// NodeHandler handles a query from another node. It is called from one goroutine per connection.
type NodeHandler func(query [][]byte) []byte

// SetNodeHandler sets the handler for queries sent by AskNodes.
func (s *Store) SetNodeHandler(handler NodeHandler) { s.nodeHandler.Store(&handler) }

func (s *Store) serveAsk(_ context.Context, _ redcon.Conn, query [][]byte) (any, error) {
	handler := s.nodeHandler.Load()
	switch {
	case len(query) == 0:
		return nil, errArguments
	case handler == nil:
		return nil, errors.New("the node is starting")
	}
	return (*handler)(query), nil
}

// AskNodes queries all other nodes concurrently and yields their replies as they arrive. It skips nodes that do not reply before
// ctx ends, those at another site whose last dial has timed out, and old versions (state format 4) that do not support queries.
func (s *Store) AskNodes(ctx context.Context, query ...string) iter.Seq[[]byte] {
	return s.queryNodes(ctx, s.peers.call, nil, query)
}

func (s *Store) queryNodes(ctx context.Context, call func(context.Context, string, ...string) ([]byte, error), skip, query []string) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		ctx, cancel := context.WithCancel(ctx)
		var queries sync.WaitGroup
		defer queries.Wait()
		defer cancel()
		replies := make(chan []byte)
		missing := 0
		for id := range s.state().Nodes {
			if _, cut := s.peers.timedOut.Load(id); cut || id == s.self.ID || slices.Contains(skip, id) { // clients must not wait for a dead link
				continue
			}
			missing++
			queries.Go(func() {
				reply, _ := call(ctx, id, append([]string{"ASK"}, query...)...) // nil on failure
				select {
				case replies <- reply:
				case <-ctx.Done():
				}
			})
		}
		for ; missing > 0; missing-- {
			select {
			case reply := <-replies:
				if reply != nil && !yield(reply) {
					return
				}
			case <-ctx.Done():
				return
			}
		}
	}
}

// serveRedeem returns the cluster secret in exchange for a valid token. It requires the full token, because the handshake proves
// only knowledge of the token's hash, which is stored in the table.
func (s *Store) serveRedeem(ctx context.Context, conn redcon.Conn, args [][]byte) (any, error) {
	if len(args) != 2 {
		return nil, errArguments
	}
	name, key, err := topology.ReadToken(string(args[0]))
	if err != nil {
		return nil, err
	}
	if subtle.ConstantTimeCompare(s.local.tokenKey(name), []byte(key)) != 1 {
		return nil, peer.ErrToken
	}
	node := callerOf(conn)
	outcome, err := s.proposer.propose(ctx, topology.Command{Who: "node " + node, Body: topology.TokenUse{Name: name, Node: node, Incarnation: string(args[1])}})
	if err == nil {
		err = outcome.Err()
	}
	return []byte(s.keys.current()[0]), err
}
