// Package topology is the pure core of the replicated state: slots, groups,
// servers, nodes, jobs and settings, the commands that change them, and Apply, which
// turns a state and a command into the next state. It has no I/O, no clock, no
// random source and no goroutine; raftstore drives it, everyone else reads its
// values. A State that has been published is never modified: Apply copies what
// it changes.
package topology

import (
	"encoding/json"
	"errors"
	"fmt"
)

// SlotCount is the number of slots that keys are hashed to, as in Codis.
const SlotCount = 1024

// State is the whole replicated state of a cluster, control data only.
type State struct {
	// Format is the format that the cluster uses, and the version of this structure in
	// snapshots.
	Format Format `json:"format"`
	// ClusterID names the cluster. The node that bootstraps the cluster makes it,
	// once.
	ClusterID string `json:"cluster_id"`
	// Epoch is the Raft index of the entry that made this state.
	Epoch uint64 `json:"epoch"`
	// Slots is indexed by slot number.
	Slots [SlotCount]Slot `json:"slots"`
	// Groups and Nodes are keyed by their IDs.
	Groups map[int]Group   `json:"groups"`
	Nodes  map[string]Node `json:"nodes"`
	// Jobs has the unfinished jobs and the last MaxFinishedJobs finished ones, by ID.
	Jobs map[uint64]Job `json:"jobs"`
	// Settings holds only what differs from the defaults in the settings table.
	Settings Settings `json:"settings"`
	// Users has the rules of each user, see UserSet.
	Users map[string]string `json:"users,omitempty"`
	// Tokens are those with which nodes can join, by name, and those that were used lately.
	Tokens map[string]Token `json:"tokens,omitempty"`
	// Rules are the co-location rules, sorted by name.
	Rules []Rule `json:"rules,omitempty"`
	// Affinities records which keys of different slots are used together.
	Affinities []Affinity `json:"affinities,omitempty"`
	// Fleet describes the managed servers.
	Fleet Fleet `json:"fleet,omitzero"`
	// Backup is the last verified backup.
	Backup Backup `json:"backup,omitzero"`
	// Stamps are for scans.
	Stamps Stamps `json:"stamps,omitzero"`
	// History is bounded, oldest change first.
	History []Change `json:"history"`
	// Requests has the outcomes of recent commands, so that a command that is applied
	// twice changes nothing the second time. It is bounded, oldest first.
	Requests []Outcome `json:"requests"`
}

// Slot says who serves one of the 1024 slots.
type Slot struct {
	Phase Phase `json:"phase"`
	// Group owns the slot; 0 while the slot is unassigned.
	Group int `json:"group"`
	// Target is the group that the slot moves to; 0 when it does not move.
	Target int `json:"target,omitempty"`
	// Epoch and Job identify the batch that has paused the slot; both are 0 otherwise.
	Epoch uint64 `json:"epoch,omitempty"`
	Job   uint64 `json:"job,omitempty"`
	// Reverse marks a format 4 migration that is being undone. Group then has a set, named like the moved sets of Epoch, of
	// the keys whose values in Target are stale.
	Reverse bool `json:"reverse,omitempty"`
}

// Group is a master redis-server and its replicas.
type Group struct {
	// ID is between 1 and MaxGroupID.
	ID int `json:"id"`
	// Epoch is the Raft index of the last entry that changed this group.
	Epoch uint64 `json:"epoch"`
	// Master is the address of the server in Servers that takes writes.
	Master string `json:"master"`
	// Servers is in the order in which they were attached.
	Servers []Server `json:"servers"`
	// Auth overrides the cluster's backend-user and backend-password; nil means
	// that the settings apply.
	Auth *Credentials `json:"auth,omitempty"`
	// Promotion is the change of the master that is under way; nil for none.
	Promotion *Promotion `json:"turn,omitempty"`
	// Promoted is the epoch of the last promotion that changed the master; 0 if there was
	// none. FailoverAt is when the last failover that nobody had asked for ended, in
	// Unix milliseconds.
	Promoted   uint64 `json:"turned,omitempty"`
	FailoverAt int64  `json:"failover_at,omitempty"`
	// Origin is that of the last promotion; nil when it is unknown.
	Origin *Origin `json:"origin,omitempty"`
	// Forks are the replaced masters whose loss is not measured yet, in the order of
	// their epochs.
	Forks []Fork `json:"forks,omitempty"`
	// Losses are the losses that were measured last, oldest first.
	Losses []Loss `json:"losses,omitempty"`
	// Diverged are the addresses of the replicas that need a full resynchronization. A detached replica stays
	// listed, since it may be attached again with the same data.
	Diverged []string `json:"diverged,omitempty"`
	// Migrated is the master's position at the last cutover to this group.
	Migrated *Position `json:"migrated,omitempty"`
	// Created and Received are the epochs of the group's creation and of the last cutover to it; 0 before IdentityFormat.
	Created  uint64 `json:"created,omitempty"`
	Received uint64 `json:"received,omitempty"`
	// Rollback is the last rollback, until an operator acknowledges it.
	Rollback *Rollback `json:"rollback,omitempty"`
	// Identity is nil until the leader has prepared to label the group's data.
	Identity *Identity `json:"identity,omitempty"`
}

// Server is one redis-server, as it was seen when it was attached.
type Server struct {
	// Addr is host:port.
	Addr string `json:"addr"`
	// Zone is where it runs, for replica reads from the nearest; may be empty.
	Zone string `json:"zone,omitempty"`
	// Version, RunID and ReplID are redis_version, run_id and master_replid of
	// INFO, recorded at attach time and when the leader sees them change.
	Version string `json:"version"`
	RunID   string `json:"run_id"`
	ReplID  string `json:"replid"`
	// Databases is how many it has; 0 when it does not tell, or before format 5.
	Databases int `json:"databases,omitempty"`
}

func (s Server) since() Format {
	if s.Databases > 0 {
		return 5
	}
	return oldestFormat
}

// MaxDatabases bounds how many databases clients can use, however many the servers have.
const MaxDatabases = 128

// Databases returns how many databases all servers have, so that clients can use them. If
// no server tells, that is taken to be Redis's default.
func (s *State) Databases() (n int, known bool) {
	least := MaxDatabases
	for _, g := range s.Groups {
		for _, server := range g.Servers {
			if server.Databases > 0 {
				least, known = min(least, server.Databases), true
			}
		}
	}
	if !known {
		return 16, false
	}
	return least, true
}

// Credentials are the arguments of AUTH. Without a User, AUTH gets only the
// password.
type Credentials struct {
	User     string `json:"user,omitempty"`
	Password string `json:"password"`
}

// Node is one running codis: a RESP proxy and a Raft peer.
type Node struct {
	ID string `json:"id"`
	// Incarnation is made once per data directory: a wiped node is another node.
	Incarnation string `json:"incarnation"`
	// Addr, PeerAddr and HTTPAddr are the advertised host:port of the client
	// port, the peer port and the dashboard.
	Addr     string `json:"addr"`
	PeerAddr string `json:"peer_addr"`
	HTTPAddr string `json:"http_addr"`
	Zone     string `json:"zone,omitempty"`
	Version  string `json:"version"`
	// Voter says whether the node counts for the quorum.
	Voter bool `json:"voter"`
	// JoinedAt is in Unix milliseconds, by the clock of the leader of that time.
	JoinedAt int64 `json:"joined_at"`
	// Protection is how the node authenticates clients, from ProtectionFormat on.
	Protection Protection `json:"protection,omitzero"`
}

// Change is one line of the history: who changed what, when.
type Change struct {
	Epoch uint64 `json:"epoch"`
	// At is in Unix milliseconds, by the clock of the node that proposed it.
	At   int64  `json:"at"`
	Who  string `json:"who"`
	What string `json:"what"`
}

// Phase is the routing state of a slot. A slot stays PhaseServing while its keys are copied; see BatchPhase.
//
//	PhaseUnassigned --SlotsAssign--> PhaseServing
//	PhaseServing --SlotsCut--> PhaseHolding --SlotsSwitch--> PhaseServing, by Target
//	                           PhaseHolding --SlotsResume or SlotsRelease--> PhaseServing, by Group
type Phase uint8

const (
	// PhaseUnassigned: no group owns the slot; requests are refused.
	PhaseUnassigned Phase = iota
	// PhaseServing: the slot's group answers.
	PhaseServing
	// PhaseHolding: requests are paused for the cutover from Group to Target.
	PhaseHolding
	// PhaseMigrating is stored only by the protocol in format4.go. State.Shown also uses it for slots that are being copied.
	PhaseMigrating
)

var phaseNames = [...]string{
	PhaseUnassigned: "unassigned", PhaseServing: "serving", PhaseHolding: "holding", PhaseMigrating: "migrating",
}

// String returns the word that CODIS.SLOTS and snapshots use.
func (p Phase) String() string {
	if int(p) < len(phaseNames) {
		return phaseNames[p]
	}
	return fmt.Sprintf("phase(%d)", uint8(p))
}

// MarshalText implements encoding.TextMarshaler.
func (p Phase) MarshalText() ([]byte, error) {
	if int(p) >= len(phaseNames) {
		return nil, fmt.Errorf("phase %d has no name", uint8(p))
	}
	return []byte(phaseNames[p]), nil
}

// UnmarshalText implements encoding.TextUnmarshaler. A phase of a newer version
// is an error: a node that does not know it must not guess who serves the slot.
func (p *Phase) UnmarshalText(text []byte) error {
	for i, name := range phaseNames {
		if name == string(text) {
			*p = Phase(i)
			return nil
		}
	}
	return fmt.Errorf("unknown phase %q", text)
}

// ErrUnknownState is returned when bytes are not a state that this version fully
// knows. Reading only a part of a newer version's state would lose the rest.
var ErrUnknownState = errors.New("unknown state")

// Encode writes a state for snapshots and for the node's own disk. Equal states
// give equal bytes.
func (s *State) Encode() ([]byte, error) {
	data, err := json.Marshal(s)
	if err != nil {
		return nil, fmt.Errorf("encode state of epoch %d: %w", s.Epoch, err)
	}
	return data, nil
}

// DecodeState reads what Encode wrote, in this format or an older one, and checks
// the invariants. Every error is an ErrUnknownState.
func DecodeState(data []byte) (*State, error) {
	// Decode the format before the rest, so that the error names it.
	var head struct {
		Format Format `json:"format"`
	}
	if err := json.Unmarshal(data, &head); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUnknownState, err)
	}
	s := NewState()
	if err := decodeStrict(data, s); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUnknownState, err)
	}
	if err := s.CheckInvariants(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUnknownState, err)
	}
	return s, nil
}
