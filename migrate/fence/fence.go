// Package fence defines the names of the cluster's reserved keys and of its connections to Redis servers. Clients can neither see
// nor use reserved keys. The package does no I/O.
package fence

import (
	"bytes"
	"strconv"
	"strings"
)

// Prefix starts the name of every reserved key. Its leading zero byte makes collisions with application keys unlikely.
const Prefix = "\x00codis:"

const (
	fencePrefix = Prefix + "fence:"

	// OwnerChannel announces that another server has taken over a group or some slots. Nodes subscribe to it while they have
	// subscribed clients.
	OwnerChannel = Prefix + "owner"

	// ProbeKey is a short-lived key used to test whether one server can restore another's values.
	ProbeKey = Prefix + "probe"
	// GroupKey stores the epoch of the group's last promotion and fences role changes. It is in database 0 of every server of a
	// group that has had a promotion.
	GroupKey = Prefix + "group"
	// HeartbeatKey records how recent a server's data is; see package position. It is in database 0 of every server of a group with
	// replicas.
	HeartbeatKey = Prefix + "heartbeat"
	// TicketKey is set in database 0 of a master whose orphaned keys are being rescued. Its value is a rescue ID that is replicated
	// with the data. BroughtPrefix plus that ID names a journal hash in each database of the receiving masters, which lists the
	// keys that have arrived. See package keyspace.
	TicketKey     = Prefix + "ticket"
	BroughtPrefix = Prefix + "brought:"
	// RenamesKey is a hash that lists a database's renames across groups while they are in progress. Their values are parked under
	// this name plus ":" and an ID. See package compose of the router.
	RenamesKey = Prefix + "renames"

	quarantinePrefix = Prefix + "quarantine:"
)

// CountPermanent returns the command that counts a server's permanent reserved keys, so that key counts can exclude them.
func CountPermanent() []string { return []string{"EXISTS", GroupKey, HeartbeatKey} }

// IsReserved reports whether a key is reserved for the cluster and hidden from clients.
func IsReserved(key []byte) bool {
	return len(key) >= len(Prefix) && key[0] == 0 && string(key[:len(Prefix)]) == Prefix
}

// Kind is the purpose of a reserved key.
type Kind uint8

const (
	// KindFence is the marker that a migration keeps in each target database that receives keys. Every copy transaction also writes
	// it. Format 4 stored it on the source.
	KindFence Kind = iota + 1
	// KindMoved is a set that lists the migrated keys of one slot. Legacy (format 4) migrations stored it on the target.
	KindMoved
	// KindWait is a key with a TTL, written only by legacy (format 4) migrations.
	KindWait
	// KindProbe is the kind of ProbeKey.
	KindProbe
	// KindGroup is the kind of GroupKey, which is permanent.
	KindGroup
	// KindCopy, KindCopies and KindWanted are keys with a TTL that legacy (format 4) migrations used to copy large keys.
	KindCopy
	KindCopies
	KindWanted
	// KindTicket is the kind of TicketKey, and KindBrought the kind of keys that start with BroughtPrefix. Both are deleted when
	// the rescue finishes.
	KindTicket
	KindBrought
	// KindHeartbeat is the kind of HeartbeatKey, which is permanent.
	KindHeartbeat
	// KindClaims is the kind of keys named by ClaimsKey. Their Epoch is the job's ID.
	KindClaims
	// KindRename is the kind of RenamesKey and of parked values. Only the router may delete them.
	KindRename
)

// Expires reports whether keys of this kind have a TTL.
func (k Kind) Expires() bool {
	switch k {
	case KindWait, KindProbe, KindCopy, KindCopies, KindWanted:
		return true
	}
	return false
}

func (k Kind) String() string {
	names := [...]string{KindFence: "fence", KindMoved: "moved", KindWait: "wait", KindProbe: "probe", KindGroup: "group", KindCopy: "copy",
		KindCopies: "copies", KindWanted: "wanted", KindTicket: "ticket", KindBrought: "brought", KindHeartbeat: "heartbeat", KindClaims: "claims",
		KindRename: "rename"}
	if k > 0 && int(k) < len(names) {
		return names[k]
	}
	return "unknown"
}

// Reserved is the parsed name of a reserved key.
type Reserved struct {
	Kind Kind
	// Slot is set for KindMoved and KindCopy, and is -1 otherwise.
	Slot int
	// Epoch is 0 for KindProbe, KindGroup, KindHeartbeat, KindTicket, KindBrought and KindRename.
	Epoch uint64
}

// ParseKey parses the name of a reserved key. ok is false for ordinary keys and for reserved names that this version does not know.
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
	case "renames":
		return Reserved{Kind: KindRename, Slot: -1}, true
	case "probe":
		return Reserved{Kind: KindProbe, Slot: -1}, rest == ""
	case "ticket":
		return Reserved{Kind: KindTicket, Slot: -1}, string(key) == TicketKey
	case "brought":
		return Reserved{Kind: KindBrought, Slot: -1}, rest != ""
	}
	return parseFormat4(kind, rest)
}

// AppendFenceKey appends the name of a batch's KindFence key to dst.
func AppendFenceKey(dst []byte, epoch uint64) []byte {
	return strconv.AppendUint(append(dst, fencePrefix...), epoch, 10)
}

// ClaimsKey returns the name of the set that lists the keys that a co-location job has copied from a group. Each target database
// has its own set.
func ClaimsKey(job uint64, from int) string {
	return Prefix + "claims:" + strconv.FormatUint(job, 10) + ":" + strconv.Itoa(from)
}

// QuarantineKey returns the name under which an orphaned key is kept out of the reach of clients and jobs. id distinguishes several
// copies of the key.
func QuarantineKey(id uint64, key []byte) string {
	return quarantinePrefix + strconv.FormatUint(id, 36) + ":" + string(key)
}

// ParseQuarantineKey returns the original name of a quarantined key. ok is false for other keys.
func ParseQuarantineKey(name []byte) (key []byte, ok bool) {
	rest, ok := bytes.CutPrefix(name, []byte(quarantinePrefix))
	if ok {
		_, key, ok = bytes.Cut(rest, []byte(":"))
	}
	return key, ok
}

// Limits defines the memory size and element count above which a key is large. DUMP and RESTORE of a large key would block a server
// for too long.
type Limits struct {
	Bytes, Elements int64
}

// NamesOf returns the names of the reserved keys that must be deleted when a batch finishes.
func NamesOf(epoch uint64, slots []int) []string {
	names := []string{string(AppendFenceKey(nil, epoch)), string(AppendWaitKey(nil, epoch))}
	for _, slot := range slots {
		names = append(names, string(AppendMovedKey(nil, slot, epoch)))
	}
	return names
}

// OwnerMark returns the message that is published on a migration's target once it has all keys of a batch.
func OwnerMark(epoch uint64) string { return strconv.FormatUint(epoch, 10) }
