package position

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"math"
)

// TailSetting is the Redis setting in which a node passes a Tail to a server that it starts, so that the Tail belongs to exactly one
// process and can be read without the node. Redis has no setting for this purpose, and ignores this one while syslog is disabled.
const TailSetting = "syslog-ident"

// Tail describes the end of a managed server's AOF, as its node read it before the server started.
type Tail struct {
	// Heartbeat is the last heartbeat in the files, even if a flush has since deleted its key. It is nil if there is none.
	Heartbeat *Heartbeat `json:"heartbeat,omitempty"`
	// Writes counts the commands that follow the heartbeat, and Sum is their checksum. Both omit SELECT, MULTI and EXEC, which differ
	// between the AOFs of a master and its replica.
	Writes int64  `json:"writes,omitempty"`
	Sum    uint32 `json:"sum,omitempty"`
	// Bytes is a lower bound on the length of the heartbeat and those commands in the replication stream.
	Bytes int64 `json:"bytes,omitempty"`
	// Partial means that the heartbeat was rewritten into the base file, so that Writes is only a lower bound.
	Partial bool `json:"partial,omitempty"`
	// Damage is the reason why the server started with only a part of its files; empty if they were intact. Reached is the point at
	// which the damaged files ended.
	Damage  string   `json:"damage,omitempty"`
	Reached Progress `json:"reached,omitzero"`
}

// Progress is a point in a group's history: a heartbeat's epoch and offset, and the number of writes after that heartbeat.
type Progress [3]int64

// Compare returns -1, 0 or 1 if p is before, equal to or after q.
func (p Progress) Compare(q Progress) int {
	return cmp.Or(cmp.Compare(p[0], q[0]), cmp.Compare(p[1], q[1]), cmp.Compare(p[2], q[2]))
}

// Progress returns the point at which the files end.
func (t Tail) Progress() Progress {
	h := cmp.Or(t.Heartbeat, &Heartbeat{})
	return Progress{int64(h.Epoch), h.Offset, t.Writes}
}

// String returns the value of TailSetting. It omits the larger fields of the heartbeat, because CONFIG REWRITE in Redis 6.2 breaks
// lines of more than 1024 bytes.
func (t Tail) String() string {
	if h := t.Heartbeat; h != nil {
		t.Heartbeat = &Heartbeat{Origin: h.Origin, Epoch: h.Epoch, ReplID: h.ReplID, Offset: h.Offset, At: h.At, Down: h.Down[:min(len(h.Down), 8)]}
	}
	text, _ := json.Marshal(t) // cannot fail for strings and integers
	return base64.RawURLEncoding.EncodeToString(text)
}

// ParseTail decodes a value of TailSetting. It returns nil if the value is not a Tail.
func ParseTail(value string) *Tail {
	var t Tail
	if text, err := base64.RawURLEncoding.DecodeString(value); err != nil || json.Unmarshal(text, &t) != nil {
		return nil
	}
	return &t
}

// Is reports whether both are the same heartbeat.
func (h *Heartbeat) Is(other *Heartbeat) bool {
	return h != nil && other != nil && h.Epoch == other.Epoch && h.Offset == other.Offset && h.At == other.At
}

// WithTail returns the copy with the Tail that its process started with. The Tail replaces AOF sizes and expiry counts as evidence.
func (c Copy) WithTail(t Tail) Copy {
	switch loaded := c.Heartbeat; {
	case t.Heartbeat == nil, t.Heartbeat.Is(loaded):
	case loaded == nil || (Tail{Heartbeat: loaded}).Progress().Compare(t.Progress()) < 0:
		c.Heartbeat = t.Heartbeat
	default: // the server has been written to since it started
		t = Tail{Partial: true}
	}
	t.Heartbeat = c.Heartbeat
	c.Tail, c.Expired = &t, 0
	return c
}

// Damaged reports whether the server started with only a part of its files.
func (c Copy) Damaged() bool { return c.Tail != nil && c.Tail.Damage != "" }

// Before reports whether the copy is known to end before p.
func (c Copy) Before(p Progress) bool {
	own := Tail{Heartbeat: c.Heartbeat, Writes: math.MaxInt64}
	if c.Tail != nil && !c.Tail.Partial {
		own.Writes = c.Tail.Writes
	}
	return !c.hidesHeartbeat() && own.Progress().Compare(p) < 0
}

// hidesHeartbeat reports whether a flush and a rewrite may have removed every trace of the copy's last heartbeat.
func (c Copy) hidesHeartbeat() bool { return c.Heartbeat == nil && c.Tail != nil && c.Tail.Partial }

// compareTails orders copies by the writes that follow the same heartbeat.
func compareTails(a, b Tail) (order Order, proven bool) {
	switch {
	case a.Writes == b.Writes && !a.Partial && !b.Partial:
		return Same, a.Sum == b.Sum
	case a.Writes >= b.Writes && !b.Partial:
		return Newer, a.Writes > b.Writes
	case b.Writes >= a.Writes && !a.Partial:
		return Older, b.Writes > a.Writes
	}
	return Unknown, false
}

// span returns bounds on the offset of the last write. The stream also carries commands that no AOF stores, so there is an upper
// bound only if no write follows the heartbeat.
func (t Tail) span() span {
	if t.Heartbeat == nil {
		return span{}
	}
	at := t.Heartbeat.Offset + t.Bytes
	if t.Writes == 0 && !t.Partial {
		return span{least: at, most: at, estimate: at, known: true}
	}
	return span{least: at, most: math.MaxInt64, estimate: at, known: true}
}
