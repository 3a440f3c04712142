package topology

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

const (
	// MaxLosses is the maximum length of Group.Losses.
	MaxLosses = 4
	// MaxLostKeys is the maximum number of keys recorded per loss, and MaxLostKey the maximum bytes per key.
	MaxLostKeys = 10
	MaxLostKey  = 64
)

// NoLossFound is the Note of a loss that could not be measured, if the old master's process crashed without its machine, and the new
// master has every write in the old master's AOF. Writes may still have been lost, because a server whose disk is slow acknowledges writes
// before it appends them.
const NoLossFound = "no loss was found: the new master has every write in the old master's AOF"

// Loss describes the writes lost in a promotion, as measured when the old master returned.
type Loss struct {
	// Epoch identifies the promotion, From is the old master, and At is the time of the measurement in Unix milliseconds.
	Epoch uint64 `json:"epoch"`
	From  string `json:"from"`
	At    int64  `json:"at"`
	// Bytes is the number of lost bytes of the replication stream, or -1 if unknown.
	Bytes int64 `json:"bytes"`
	// Writes summarizes the lost commands. It is nil if they could not be counted.
	Writes *LostWrites `json:"writes,omitempty"`
	// AtMost is an upper bound on the acknowledged writes lost. It is nil if the loss was measured before the bound was known.
	AtMost *Bound `json:"at_most,omitempty"`
	Note   string `json:"note,omitempty"`
}

// LostWrites counts the commands in the unreplicated tail of a replication stream. The number of client writes is between Writes
// and Writes + Deletions.
type LostWrites struct {
	// Writes is the number of replicated commands that modify client data. Each command of a script or transaction counts
	// separately.
	Writes int64 `json:"writes"`
	// Deletions is the number of delete commands. It includes those that the server generates for expired, evicted and migrated
	// keys.
	Deletions int64 `json:"deletions"`
	// Keys holds up to MaxLostKeys distinct keys, written keys before deleted ones.
	Keys []LostKey `json:"keys,omitempty"`
}

// LostKey is a key name, truncated to MaxLostKey bytes.
type LostKey struct {
	// DB is the database number, or -1 if unknown.
	DB  int    `json:"db"`
	Key []byte `json:"key"`
}

// String escapes all bytes that are not printable ASCII.
func (k LostKey) String() string {
	text := strconv.QuoteToASCII(string(k.Key))
	if k.DB != 0 {
		text += fmt.Sprintf(" (database %s)", k.database())
	}
	return text
}

func (k LostKey) database() string {
	if k.DB < 0 {
		return "unknown"
	}
	return strconv.Itoa(k.DB)
}

// String formats the counts, followed by the keys.
func (w *LostWrites) String() string {
	text := fmt.Sprintf("%d writes", w.Writes)
	if w.Writes == 1 {
		text = "1 write"
	}
	switch {
	case w.Deletions == 1:
		text += ", 1 deletion (by a client, or of a key that expired)"
	case w.Deletions > 1:
		text += fmt.Sprintf(", %d deletions (by clients, or of keys that expired)", w.Deletions)
	}
	for i, key := range w.Keys {
		text += []string{", keys ", " "}[min(i, 1)] + key.String()
	}
	return text
}

// String describes the loss without naming the promotion.
func (l Loss) String() string { return reworded.Replace(l.stored()) }

// stored returns the text for State.History, which must not change between versions; see reworded.
func (l Loss) stored() string {
	var parts []string
	switch {
	case l.Bytes < 0:
		parts = append(parts, "can't be told")
	case l.Writes != nil:
		parts = append(parts, fmt.Sprintf("%d bytes of writes: %s", l.Bytes, l.Writes))
	default:
		parts = append(parts, fmt.Sprintf("%d bytes of writes", l.Bytes))
	}
	if l.Writes == nil && l.AtMost != nil {
		parts = append(parts, l.AtMost.stored())
	}
	if l.Note != "" {
		parts = append(parts, l.Note)
	}
	return strings.Join(parts, "; ")
}

func (l Loss) check() *Error {
	if l.Bytes < -1 {
		return refuse(CodeBadArg, "invalid loss of %d bytes", l.Bytes)
	}
	if err := l.AtMost.check(); err != nil {
		return err
	}
	if l.Writes == nil {
		return nil
	}
	if l.Bytes < 0 || l.Writes.Writes < 0 || l.Writes.Deletions < 0 || len(l.Writes.Keys) > MaxLostKeys {
		return refuse(CodeBadArg, "%d writes, %d deletions and %d keys lost in %d bytes", l.Writes.Writes, l.Writes.Deletions, len(l.Writes.Keys), l.Bytes)
	}
	for _, key := range l.Writes.Keys {
		if len(key.Key) > MaxLostKey || key.DB < -1 {
			return refuse(CodeBadArg, "a lost key of %d bytes in database %d", len(key.Key), key.DB)
		}
	}
	return nil
}

// Bound is an upper bound on the acknowledged writes lost in a promotion, as counted by the nodes that relayed the replies.
type Bound struct {
	Writes int64 `json:"writes"`
	// Nodes is the number of nodes that reported a count.
	Nodes  int `json:"nodes"`
	Silent int `json:"silent"` // number of unreachable nodes
}

// whyAtMost tells operators why the count is only an upper bound: a write's exact replication offset is unknown, so every write
// between two probes of the master is counted.
const whyAtMost = " (an upper bound, counted from one probe of the old master to the next: most likely fewer)"

func (b *Bound) String() string { return reworded.Replace(b.stored()) }

func (b *Bound) stored() string {
	switch {
	case b.Nodes == 0:
		return "no node can tell how many answered writes are lost at most"
	case b.Silent == 0 && b.Writes == 0:
		return "no answered write is lost"
	case b.Silent == 0:
		return fmt.Sprintf("at most %d answered writes are lost%s", b.Writes, whyAtMost)
	}
	return fmt.Sprintf("at most %d writes that %d nodes had answered are lost%s, and what %d more had answered is not known", b.Writes, b.Nodes, whyAtMost, b.Silent)
}

func (b *Bound) check() *Error {
	if b != nil && (b.Writes < 0 || b.Nodes < 0 || b.Silent < 0) {
		return refuse(CodeBadArg, "invalid loss bound: %d writes, %d reporting nodes, %d unreachable nodes", b.Writes, b.Nodes, b.Silent)
	}
	return nil
}

// ForkBounded records an upper bound on the acknowledged writes lost in a promotion.
type ForkBounded struct {
	Group int `json:"group"`
	// Epoch identifies the Fork.
	Epoch  uint64 `json:"epoch"`
	AtMost Bound  `json:"at_most"`
}

func (b ForkBounded) typeName() string { return kindForkBounded }

func (b ForkBounded) describe(*State) string {
	return fmt.Sprintf("group %d: change of master %d: %s", b.Group, b.Epoch, b.AtMost.stored())
}

func (b ForkBounded) apply(s *State, c Command, _ uint64) *Error {
	group, err := s.group(b.Group, c)
	if err != nil {
		return err
	}
	at := slices.IndexFunc(group.Forks, func(f Fork) bool { return f.Epoch == b.Epoch })
	if at < 0 || group.Forks[at].AtMost != nil {
		return refuse(CodeStale, "group %d has no divergence point of epoch %d without a loss bound", b.Group, b.Epoch)
	}
	if err := b.AtMost.check(); err != nil {
		return err
	}
	group.Forks = slices.Clone(group.Forks)
	group.Forks[at].AtMost = &b.AtMost
	s.Groups[group.ID] = group // the group's epoch is unchanged; see ForkMeasured
	return nil
}

// ForkMeasured records the writes that a replaced master had but the new master lacks, or that they cannot be determined. The
// leader proposes it when the old master returns.
type ForkMeasured struct {
	Group int `json:"group"`
	// Epoch identifies the Fork.
	Epoch uint64 `json:"epoch"`
	// LostBytes is the number of lost bytes of the replication stream, or -1 if unknown.
	LostBytes int64 `json:"lost_bytes"`
	// Lost summarizes the lost commands. It is nil if they could not be counted.
	Lost *LostWrites `json:"lost,omitempty"`
	// Note adds detail, such as why the loss is unknown.
	Note string `json:"note,omitempty"`
}

func (b ForkMeasured) typeName() string { return kindForkMeasured }

func (b ForkMeasured) describe(*State) string {
	l := Loss{Bytes: b.LostBytes, Writes: b.Lost, Note: b.Note}
	if b.LostBytes < 0 {
		return fmt.Sprintf("group %d: what change of master %d lost %s", b.Group, b.Epoch, l.stored())
	}
	return fmt.Sprintf("group %d: change of master %d lost %s", b.Group, b.Epoch, l.stored())
}

func (b ForkMeasured) apply(s *State, c Command, _ uint64) *Error {
	group, err := s.group(b.Group, c)
	if err != nil {
		return err
	}
	at := slices.IndexFunc(group.Forks, func(f Fork) bool { return f.Epoch == b.Epoch })
	if at < 0 {
		return refuse(CodeStale, "group %d has no divergence point of epoch %d", b.Group, b.Epoch)
	}
	l := Loss{Epoch: b.Epoch, From: group.Forks[at].Addr, At: c.At, Bytes: b.LostBytes, Writes: b.Lost, AtMost: group.Forks[at].AtMost, Note: clip(b.Note)}
	if err := l.check(); err != nil {
		return err
	}
	group.Losses = appendBounded(group.Losses, l, MaxLosses)
	// Leave the group's epoch unchanged, since no command's precondition depends on this record.
	if group.Forks = slices.Delete(slices.Clone(group.Forks), at, at+1); len(group.Forks) == 0 {
		group.Forks = nil // nil rather than empty, as after decoding a snapshot
	}
	s.Groups[group.ID] = group
	return nil
}
