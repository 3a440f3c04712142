package raftstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"strings"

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
	s.serveRPC(s.port.RPC(), handlers{
		"status": s.serveStatus, "join": s.serveJoin, "announce": s.serveAnnounce, "propose": s.servePropose, "admin": s.serveAdmin,
		"renew": s.serveLease("RENEW"), "ack": s.serveLease("ACK"), "giveback": s.serveLease("GIVEBACK"), "presence": s.servePresence,
		"ask": s.serveAsk, "roster": s.serveRoster,
	})
	s.serveRPC(s.port.Newcomers(), handlers{"redeem": s.serveRedeem})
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
	server := redcon.NewServer(s.port.Addr(), mux.ServeRESP, nil, nil)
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
		Node: s.self, Leader: s.leaderID(), Applied: s.table.applied.Load(), Epoch: s.State().Epoch,
		Required: s.State().Protection().Union(*s.protection.Load()),
	}, nil
}

// ask asks a node for its status.
func (s *Store) ask(ctx context.Context, id string) (peerStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.PeerTimeout)
	defer cancel()
	var status peerStatus
	err := s.callJSON(ctx, &status, id, "STATUS")
	return status, err
}

func (s *Store) servePropose(ctx context.Context, _ redcon.Conn, args [][]byte) (any, error) {
	if len(args) != 1 {
		return nil, errArguments
	}
	if !s.IsLeader() {
		return nil, ErrNotLeader
	}
	ctx, cancel := context.WithTimeoutCause(ctx, s.cfg.ProposeTimeout, ErrNoLeader)
	defer cancel()
	done, err := s.applyHere(ctx, args[0])
	if err != nil {
		return nil, err
	}
	return done, nil
}

func (s *Store) serveAdmin(ctx context.Context, conn redcon.Conn, args [][]byte) (any, error) {
	if len(args) < 2 {
		return nil, errArguments
	}
	if !s.IsLeader() {
		return nil, ErrNotLeader
	}
	handler := s.admin.Load()
	if handler == nil {
		return nil, fmt.Errorf("node %s does not accept admin commands yet", s.self.ID)
	}
	return (*handler)(ctx, string(args[0]), args[1:]), nil
}

// callerOf returns the ID of the node that a connection comes from.
func callerOf(conn redcon.Conn) string { return peer.From(conn.NetConn()) }

// errNotSent is returned when a call never reached the peer.
var errNotSent = errors.New("not sent")

// Code words of the peer RPC, besides those of topology.
const (
	codeNotLeader = "NOTLEADER" // the peer does not lead
	codeUnknown   = "UNKNOWN"   // the peer does not know the command
	codeCopy      = "TWIN"      // lease.ErrCopy
)

// call runs one command at a node. It makes a new connection for each command: if a
// pooled one broke, nobody could tell whether the command was run.
func (s *Store) call(ctx context.Context, id string, args ...string) ([]byte, error) {
	c, err := s.dial(ctx, id, peer.KindRPC)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errNotSent, err)
	}
	defer c.Close()
	answer, err := peer.Call(ctx, c, args...)
	if err != nil {
		return nil, fmt.Errorf("node %s: %w", id, err)
	}
	return answer, nil
}

// callJSON is call for a reply in JSON.
func (s *Store) callJSON(ctx context.Context, into any, id string, args ...string) error {
	text, err := s.call(ctx, id, args...)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(text, into); err != nil {
		return fmt.Errorf("node %s: reply of %s: %w", id, args[0], err)
	}
	return nil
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

// isCode says whether a peer answered with that code word.
func isCode(err error, code string) bool {
	var answer *resp.ServerError
	return errors.As(err, &answer) && answer.Code == code
}

// trimCode returns an error reply's text without its code word.
func trimCode(answer *resp.ServerError) string {
	return strings.TrimPrefix(answer.Text, answer.Code+" ")
}
