package raftstore

import (
	"context"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"iter"
	"net"
	"strings"
	"sync"

	"github.com/tidwall/redcon"

	"codis/raftstore/lease"
	"codis/raftstore/peer"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// peerStatus is what a node tells a peer about itself.
type peerStatus struct {
	Node    topology.Node `json:"node"`
	Leader  string        `json:"leader"`
	Applied uint64        `json:"applied"` // by its FSM
	Epoch   uint64        `json:"epoch"`   // of the table that it serves
	// Required is the protection that it expects of a new node.
	Required topology.Protection `json:"required,omitzero"`
}

// startRPC serves what nodes ask each other, on connections of the peer port that
// have passed the challenge:
//
//	STATUS                       -> peerStatus
//	JOIN node [FORWARDED]        -> the nodes of the cluster
//	ROSTER                       -> roster; between new nodes
//	ANNOUNCE greeting            -> greeting
//	PROPOSE command              -> applied; by the leader only
//	ADMIN caller arg [arg ...]   -> the raw reply; by the leader only
//	ASK question                 -> the answer of the node's router, see AskNodes
//	RENEW renewal                -> granted; by the leader only
//	ACK renewal                  -> an empty granted; by the leader only
//	GIVEBACK renewal             -> an empty granted; by the leader only
//	PRESENCE known               -> Presence, when it is another one than the known, and after a second
//
// And to a node that has only a token:
//
//	REDEEM token incarnation     -> the cluster's secret
func (s *Store) startRPC() {
	s.serveRPC(s.peers.port.RPC(), handlers{
		"status": s.serveStatus, "join": s.leadership.serveJoin, "announce": s.discovery.serveAnnounce, "propose": s.proposer.servePropose, "admin": s.proposer.serveAdmin,
		"renew": s.leadership.serveLease("RENEW"), "ack": s.leadership.serveLease("ACK"), "giveback": s.leadership.serveLease("GIVEBACK"), "presence": s.presence.servePresence,
		"ask": s.serveAsk, "roster": s.joiner.serveRoster,
	})
	s.serveRPC(s.peers.port.Newcomers(), handlers{"redeem": s.serveRedeem})
}

type handlers map[string]func(context.Context, redcon.Conn, [][]byte) (any, error)

// serveRPC answers commands on the connections of a listener.
func (s *Store) serveRPC(from net.Listener, commands handlers) {
	mux := redcon.NewServeMux()
	for name, handle := range commands {
		mux.HandleFunc(name, func(conn redcon.Conn, cmd redcon.Command) {
			answer, err := handle(s.ctx, conn, cmd.Args[1:])
			reply(conn, answer, err)
		})
	}
	server := redcon.NewServer(s.peers.port.Addr(), mux.ServeRESP, nil, nil)
	s.spawn(func() {
		// It ends when the port closes its listener.
		if err := server.Serve(from); err != nil {
			s.log.Error("the peer RPC server stopped", "error", err)
		}
	})
}

// errArguments is answered to a peer of another version.
var errArguments = errors.New("invalid arguments")

// reply writes an answer: bytes as they are, anything else in JSON. An error
// begins with a code word.
func reply(conn redcon.Conn, answer any, err error) {
	raw, isRaw := answer.([]byte)
	if err == nil && !isRaw {
		raw, err = json.Marshal(answer)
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
	return peerStatus{
		Node: s.self, Leader: s.leaderID(), Applied: s.table.applied.Load(), Epoch: s.state().Epoch,
		Required: s.state().Protection().Union(*s.local.protection.Load()),
	}, nil
}

// callerOf returns the ID of the node that a connection comes from.
func callerOf(conn redcon.Conn) string { return peer.From(conn.NetConn()) }

// Code words of the peer RPC, besides those of topology.
const (
	codeNotLeader = "NOTLEADER" // the peer does not lead
	codeUnknown   = "UNKNOWN"   // the peer does not know the command
	codeCopy      = "TWIN"      // lease.ErrCopy
)

// isCode says whether a peer answered with that code word.
func isCode(err error, code string) bool {
	var answer *resp.ServerError
	return errors.As(err, &answer) && answer.Code == code
}

// trimCode returns an error reply's text without its code word.
func trimCode(answer *resp.ServerError) string {
	return strings.TrimPrefix(answer.Text, answer.Code+" ")
}

// NodeHandler handles a query from another node. It is called from one goroutine per connection.
type NodeHandler func(question [][]byte) []byte

// SetNodeHandler sets the handler for queries sent by AskNodes.
func (s *Store) SetNodeHandler(handler NodeHandler) { s.answers.Store(&handler) }

func (s *Store) serveAsk(_ context.Context, _ redcon.Conn, question [][]byte) (any, error) {
	handler := s.answers.Load()
	switch {
	case len(question) == 0:
		return nil, errArguments
	case handler == nil:
		return nil, errors.New("the node is starting")
	}
	return (*handler)(question), nil
}

// AskNodes queries all other nodes concurrently and yields their replies as they arrive. It skips nodes that do not reply
// before ctx ends, and those that support only format 4.
func (s *Store) AskNodes(ctx context.Context, question ...string) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		ctx, cancel := context.WithCancel(ctx)
		var asking sync.WaitGroup
		defer asking.Wait()
		defer cancel()
		answers := make(chan []byte)
		missing := 0
		for id := range s.state().Nodes {
			if id == s.self.ID {
				continue
			}
			missing++
			asking.Go(func() {
				answer, _ := s.peers.call(ctx, id, append([]string{"ASK"}, question...)...) // nil on failure
				select {
				case answers <- answer:
				case <-ctx.Done():
				}
			})
		}
		for ; missing > 0; missing-- {
			select {
			case answer := <-answers:
				if answer != nil && !yield(answer) {
					return
				}
			case <-ctx.Done():
				return
			}
		}
	}
}

// serveRedeem returns the cluster secret for a valid token. The handshake has proven only the token's key, which is in the
// table.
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
	return []byte(s.cfg.Secret), err
}
