package scripts

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"

	"codis/router/resp"
)

// Limits of one relayed call.
const (
	// MaxOrderedKeys is the number of declared keys of a call that changes data. Its passes can take time quadratic in that number.
	MaxOrderedKeys = 256
	// MaxRelayedKeys is the number of keys that a call may use or list.
	MaxRelayedKeys = 50_000
	maxPasses      = 1000
	maxReplyBytes  = 8 << 20
)

var (
	// ErrOneServer means that the call cannot continue across groups.
	ErrOneServer = errors.New("it runs a command that needs its keys on one server")
	// ErrDiverged means that a pass has not repeated the commands of the earlier ones.
	ErrDiverged = errors.New("it took a different path when it was continued on another group")
	// ErrTooLarge means that the call exceeds a limit of a relay.
	ErrTooLarge = fmt.Errorf("it exceeds %d changes of group, %d keys or %d MB of replies", maxPasses, MaxRelayedKeys, maxReplyBytes>>20)
)

// Access says what a relayed call may change.
type Access uint8

const (
	Reads Access = iota
	ChangesTTLs
	ChangesData
)

// Relay runs one call of a script across groups (COMMANDS N10). Each pass runs the script from its start on one server. That server
// executes the commands on its own keys, and answers those that earlier passes have executed from their recorded replies.
//
// A pass stops at the first other command, so the next one is for that command's server. That could take one pass per key, so a call that
// changes no data is first explored: its passes write nothing, and continue with guessed replies for the keys of other groups. The replies that
// they collect are then expected of the real passes, which need not stop, and are therefore one per group.
type Relay struct {
	Access Access
	// Keys lists the declared keys, and then the others that the call has used.
	Keys [][]byte
	// Next is a key on the server of the next pass.
	Next []byte
	// Wrote is set once a pass may have changed something.
	Wrote bool

	known     map[string]bool
	exploring bool
	// predicts is set if the exploration has seen a write.
	predicts bool
	// done and expected hold maps from a command's ID to its reply, in MessagePack. size is their total length.
	done, expected [][]byte
	size           int
	// idle counts the latest passes that have found nothing new.
	passes, idle int
	seed         int32
}

// Listing is a command on the whole database, which the node must answer with AddListing.
type Listing struct {
	id, Command, Pattern, Type string
}

// NewRelay starts a call with the given keys, of which there must be at least one.
func NewRelay(access Access, keys [][]byte) *Relay {
	r := &Relay{Access: access, Next: keys[0], known: map[string]bool{}, exploring: access != ChangesData, seed: rand.Int32()}
	for _, key := range keys {
		r.addKey(key)
	}
	return r
}

// Writes reports whether the next pass may change something.
func (r *Relay) Writes() bool { return !r.exploring && r.Access != Reads }

// Size returns the length of the recorded replies.
func (r *Relay) Size() int { return r.size }

func (r *Relay) addKey(key []byte) {
	if !r.known[string(key)] {
		r.known[string(key)], r.Keys, r.idle = true, append(r.Keys, bytes.Clone(key)), 0
	}
}

// Apply evaluates the reply to a pass. It returns the reply for the client, or a listing that the next pass needs, or neither.
func (r *Relay) Apply(w *Wrapper, p *Plan, reply []byte, null string) (result []byte, _ *Listing, _ error) {
	count, header, ok := resp.ArrayLen(reply)
	nonce, rest := resp.CutBulk(reply[header:])
	if r.Wrote = r.Wrote || r.Writes() && !ok; !ok || string(nonce) != p.Nonce {
		result, _ = w.Unwrap(reply, null, p)
		return result, nil, nil
	}
	status, rest := resp.CutBulk(rest)
	replies, rest := resp.CutBulk(rest)
	keys, n, _ := resp.ParseReply(rest)
	r.passes, r.idle, r.predicts = r.passes+1, r.idle+1, r.predicts || status[1] == 'p'
	if r.Wrote = r.Wrote || r.Writes() && status[1] == 'w'; len(replies) > 0 {
		r.record(bytes.Clone(replies))
	}
	switch status[0] {
	case '=':
		if r.exploring && r.predicts {
			r.endExploration(r.done)
		} else if result = rest[n:]; count < 5 { // a nil result truncates the Lua array
			return []byte(null), nil, nil
		}
		return result, nil, nil
	case 'u':
		r.endExploration(nil)
		return nil, nil, nil
	case 'l':
		return nil, &Listing{keys.Array[0].Text(), keys.Array[1].Text(), keys.Array[2].Text(), keys.Array[3].Text()}, r.checkLimits()
	case 'd':
		return nil, nil, ErrDiverged
	case '-':
		for _, key := range keys.Array {
			r.addKey(key.Str)
		}
		if r.Next = bytes.Clone(keys.Array[0].Str); r.idle < 2 { // otherwise a command has keys in two groups
			return nil, nil, r.checkLimits()
		}
	}
	return nil, nil, ErrOneServer
}

func (r *Relay) record(replies []byte) {
	r.done, r.size, r.idle = append(r.done, replies), r.size+len(replies), 0
}

func (r *Relay) endExploration(expected [][]byte) {
	r.exploring, r.expected, r.done, r.Next, r.idle = false, expected, nil, r.Keys[0], 0
}

func (r *Relay) checkLimits() error {
	if r.passes >= maxPasses || len(r.Keys) > MaxRelayedKeys || r.size > maxReplyBytes {
		return ErrTooLarge
	}
	return nil
}

// AddListing records the reply to a listing, given the matching keys in random order. SCAN returns them all in one page.
func (r *Relay) AddListing(l *Listing, keys []string) error {
	var reply []byte
	switch {
	case len(keys) > MaxRelayedKeys:
		return ErrTooLarge
	case l.Command == "dbsize":
		reply = binary.BigEndian.AppendUint32([]byte{0xce}, uint32(len(keys)))
	case l.Command == "randomkey" && len(keys) == 0:
		reply = []byte{0xc2}
	case l.Command == "randomkey":
		reply = appendPacked(nil, keys[0])
	default:
		if l.Command == "scan" {
			reply = appendPacked([]byte{0x92}, "0")
		}
		reply = binary.BigEndian.AppendUint32(append(reply, 0xdd), uint32(len(keys)))
		for _, key := range keys {
			reply = appendPacked(reply, key)
		}
	}
	r.record(appendPacked(appendPacked([]byte{0x81}, l.id), string(reply)))
	return r.checkLimits()
}

// appendPacked appends a string in MessagePack.
func appendPacked(dst []byte, text string) []byte {
	return append(binary.BigEndian.AppendUint32(append(dst, 0xdb), uint32(len(text))), text...)
}

// appendReplies appends the seed and the recorded replies to a plan, as the scope of a database with the name "replies".
func (r *Relay) appendReplies(dst []byte) []byte {
	dst = appendEntry(slices.Grow(dst, r.size), '+', 'd', "replies")
	dst = appendEntry(dst, '+', 't', fmt.Sprint(r.seed))
	for _, replies := range r.done {
		dst = appendEntry(dst, '+', 'c', replies)
	}
	for _, replies := range r.expected {
		dst = appendEntry(dst, '+', 'e', replies)
	}
	return dst
}
