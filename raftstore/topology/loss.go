package topology

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

const (
	// MaxLosses is how many losses a group remembers.
	MaxLosses = 4
	// MaxLostKeys is how many keys of a loss are named, and MaxLostKey how many bytes
	// of each name.
	MaxLostKeys = 10
	MaxLostKey  = 64
)

// Loss is what a promotion lost, as far as that could be told when the old master was
// back.
type Loss struct {
	// Epoch is that of the promotion, From is its old master, and At is when the loss was
	// measured, in Unix milliseconds.
	Epoch uint64 `json:"epoch"`
	From  string `json:"from"`
	At    int64  `json:"at"`
	// Bytes is how many bytes of the replication stream are lost; -1: not known.
	Bytes int64 `json:"bytes"`
	// Writes are the commands in those bytes; nil when they could not be counted.
	Writes *LostWrites `json:"writes,omitempty"`
	// AtMost bounds how many of them had been answered. It is nil if the loss was
	// measured before the bound was known.
	AtMost *Bound `json:"at_most,omitempty"`
	Note   string `json:"note,omitempty"`
}

// LostWrites counts the commands in the part of a replication stream that no other
// server has. The number of writes by clients is between Writes and Writes +
// Deletions.
type LostWrites struct {
	// Writes is how many commands change data of clients, as the server passed them on
	// to its replicas: a script or a transaction counts as the commands in it.
	Writes int64 `json:"writes"`
	// Deletions is how many commands delete keys. Clients may have sent them, but the
	// server also writes them for keys that have expired, were evicted or had moved.
	Deletions int64 `json:"deletions"`
	// Keys are the first distinct keys, those of Writes before those of Deletions; at
	// most MaxLostKeys.
	Keys []LostKey `json:"keys,omitempty"`
}

// LostKey is the name of a key, cut after MaxLostKey bytes.
type LostKey struct {
	// DB is the database; -1: not known.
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

// String returns the counts in words, followed by the keys.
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

// stored returns the frozen text for the history; see reworded.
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

// Bound is how many answered writes a promotion has lost at most. The nodes that passed
// the answers on have counted them.
type Bound struct {
	Writes int64 `json:"writes"`
	// Nodes is how many nodes have counted, Silent how many could not tell.
	Nodes  int `json:"nodes"`
	Silent int `json:"silent"`
}

// whyAtMost explains the number to people: of the writes between two probes, all
// those count whose place in the history is not known.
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

// ForkBounded records how many answered writes a promotion lost at most.
type ForkBounded struct {
	Group int `json:"group"`
	// Epoch is the fork's.
	Epoch  uint64 `json:"epoch"`
	AtMost Bound  `json:"at_most"`
}

func (b ForkBounded) word() string { return "fork-bounded" }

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
	s.Groups[group.ID] = group // its epoch stays, see ForkMeasured
	return nil
}

// ForkMeasured records what a replaced master had that the new one does not have.
// That can be told once the old master has come back. It may also record that this
// can't be told.
type ForkMeasured struct {
	Group int `json:"group"`
	// Epoch is the fork's.
	Epoch uint64 `json:"epoch"`
	// LostBytes is how many bytes of the replication stream are lost; -1: not known.
	LostBytes int64 `json:"lost_bytes"`
	// Lost are the writes in those bytes; nil when they could not be counted.
	Lost *LostWrites `json:"lost,omitempty"`
	// Note says more, such as why the loss is not known.
	Note string `json:"note,omitempty"`
}

func (b ForkMeasured) word() string { return "fork-measured" }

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
	// The group's epoch stays the same: nothing has changed that a command may have
	// been checked against.
	if group.Forks = slices.Delete(slices.Clone(group.Forks), at, at+1); len(group.Forks) == 0 {
		group.Forks = nil // nil, as it is after decoding
	}
	s.Groups[group.ID] = group
	return nil
}
