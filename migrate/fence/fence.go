// Package fence has the names of the keys that the cluster itself keeps at redis-servers, and the names of its connections
// there. Clients can neither see nor use such keys. It is a leaf without I/O.
package fence

import (
	"strconv"
	"strings"
)

// Prefix begins the names of all reserved keys. Clients may not use such names. It begins
// with a zero byte, unlike names that people choose.
const Prefix = "\x00codis:"

const (
	fencePrefix = Prefix + "fence:"

	// OwnerChannel is where it is published that another server speaks for a group, or for slots, from
	// here on. Nodes listen there while they have subscribers.
	OwnerChannel = Prefix + "owner"

	// ProbeKey is written, with an expiry of seconds, to learn whether one server
	// reads the values of another.
	ProbeKey = Prefix + "probe"
	// GroupKey has the epoch of the last change of the group's master. It is in database 0 of every
	// server of a group that has had one. Role commands are fenced with it.
	GroupKey = Prefix + "group"
	// HeartbeatKey records how new a server's data is, see package position. It is in database 0 of every server of a
	// group with replicas.
	HeartbeatKey = Prefix + "heartbeat"
	// TicketKey is in database 0 of a master whose orphans are being taken home. Its value
	// is a name for them, and goes with the master's data. BroughtPrefix with that value
	// behind it names a hash in each database of the masters that the orphans go to. It has
	// the names of those that have arrived. See package keyspace.
	TicketKey     = Prefix + "ticket"
	BroughtPrefix = Prefix + "brought:"
)

// CountPermanent returns the command that counts the reserved keys that stay at a server. Key counts leave them out.
func CountPermanent() []string { return []string{"EXISTS", GroupKey, HeartbeatKey} }

// IsReserved says whether a key is one of ours, which clients may neither see nor
// use.
func IsReserved(key []byte) bool {
	return len(key) >= len(Prefix) && key[0] == 0 && string(key[:len(Prefix)]) == Prefix
}

// Kind is what a reserved key is for.
type Kind uint8

const (
	// KindFence marks, at the group that slots go to, that they are being copied there. It is in
	// every database that gets keys, and everything that a mover writes there writes it, too. Format 4
	// had it on the source.
	KindFence Kind = iota + 1
	// KindMoved is from format 4: the set of a slot's keys that had moved, at the group
	// that the slot went to.
	KindMoved
	// KindWait is from format 4; it expires by itself.
	KindWait
	// KindProbe is ProbeKey.
	KindProbe
	// KindGroup is GroupKey; it stays.
	KindGroup
	// KindCopy, KindCopies and KindWanted are from format 4, for big keys; they expire by
	// themselves.
	KindCopy
	KindCopies
	KindWanted
	// KindTicket is TicketKey, and KindBrought begins with BroughtPrefix. Both are deleted
	// when all orphans are at home that can go there.
	KindTicket
	KindBrought
	// KindHeartbeat is HeartbeatKey; it stays.
	KindHeartbeat
	// KindClaims is ClaimsKey. Its epoch is the job's ID.
	KindClaims
)

// Expires says whether keys of that kind expire by themselves.
func (k Kind) Expires() bool {
	switch k {
	case KindWait, KindProbe, KindCopy, KindCopies, KindWanted:
		return true
	}
	return false
}

func (k Kind) String() string {
	names := [...]string{KindFence: "fence", KindMoved: "moved", KindWait: "wait", KindProbe: "probe", KindGroup: "group", KindCopy: "copy",
		KindCopies: "copies", KindWanted: "wanted", KindTicket: "ticket", KindBrought: "brought", KindHeartbeat: "heartbeat", KindClaims: "claims"}
	if k > 0 && int(k) < len(names) {
		return names[k]
	}
	return "unknown"
}

// Reserved is what the name of a reserved key says.
type Reserved struct {
	Kind Kind
	// Slot is that of moved sets and copies, else -1.
	Slot int
	// Epoch is 0 for KindProbe, KindGroup, KindHeartbeat, KindTicket and KindBrought.
	Epoch uint64
}

// ParseKey reads the name of a reserved key. ok is false for other names, and for names
// with Prefix that this version does not use.
func ParseKey(key []byte) (r Reserved, ok bool) {
	if !IsReserved(key) {
		return Reserved{}, false
	}
	kind, rest, _ := strings.Cut(string(key[len(Prefix):]), ":")
	switch kind {
	case "fence":
		epoch, err := strconv.ParseUint(rest, 10, 64)
		return Reserved{Kind: KindFence, Slot: -1, Epoch: epoch}, err == nil
	case "claims":
		job, _, _ := strings.Cut(rest, ":")
		epoch, err := strconv.ParseUint(job, 10, 64)
		return Reserved{Kind: KindClaims, Slot: -1, Epoch: epoch}, err == nil
	case "group":
		return Reserved{Kind: KindGroup, Slot: -1}, rest == "" && string(key) == GroupKey
	case "heartbeat":
		return Reserved{Kind: KindHeartbeat, Slot: -1}, string(key) == HeartbeatKey
	case "probe":
		return Reserved{Kind: KindProbe, Slot: -1}, rest == ""
	case "ticket":
		return Reserved{Kind: KindTicket, Slot: -1}, string(key) == TicketKey
	case "brought":
		return Reserved{Kind: KindBrought, Slot: -1}, rest != ""
	}
	return parseFormat4(kind, rest)
}

// AppendFenceKey appends the name of a batch's KindFence.
func AppendFenceKey(dst []byte, epoch uint64) []byte {
	return strconv.AppendUint(append(dst, fencePrefix...), epoch, 10)
}

// ClaimsKey names the set of keys that a co-location job has copied from a group to a database of its target.
func ClaimsKey(job uint64, from int) string {
	return Prefix + "claims:" + strconv.FormatUint(job, 10) + ":" + strconv.Itoa(from)
}

// Limits say which keys are large: those that take more memory, or have more elements. DUMP and RESTORE of such a key would
// stop its servers for too long.
type Limits struct {
	Bytes, Elements int64
}

// NamesOf returns the names of the reserved keys of a batch that do not expire.
func NamesOf(epoch uint64, slots []int) []string {
	names := []string{string(AppendFenceKey(nil, epoch)), string(AppendWaitKey(nil, epoch))}
	for _, slot := range slots {
		names = append(names, string(AppendMovedKey(nil, slot, epoch)))
	}
	return names
}

// OwnerMark is what is published at the target of a move when it has all keys of a batch.
func OwnerMark(epoch uint64) string { return strconv.FormatUint(epoch, 10) }
