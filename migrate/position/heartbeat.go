// Package position orders the copies of a group's data by evidence that is stored with the data, and so survives a
// restart. It is pure: package failover writes the heartbeats, queries the servers and acts on the order.
package position

import (
	"encoding/json"

	"codis/migrate/fence"
	"codis/router/resp"
)

// Heartbeat is the value of fence.HeartbeatKey. The leader writes it to a group's master, and it propagates to replicas, snapshots
// and append-only files like any other write. A copy with a later heartbeat contains everything in a copy with an earlier one.
type Heartbeat struct {
	// Origin identifies the cluster and the group. Heartbeats of different origins are not comparable.
	Origin string `json:"origin"`
	// Epoch is the group's epoch. It increases whenever the master's process or replication ID changes.
	Epoch uint64 `json:"epoch"`
	// ReplID and Offset are the master's position just before the heartbeat.
	ReplID string `json:"replid"`
	Offset int64  `json:"offset"`
	// AOFs describes each server's append-only file just before the heartbeat, by address. An AOF stores no offset, but it grows by
	// the same commands as the replication stream, so its size shows how much data follows the heartbeat.
	AOFs map[string]AOF `json:"aofs,omitempty"`
	// Noisy is true if the stream carries commands that no AOF stores, such as those caused by WAIT and PUBLISH.
	Noisy bool `json:"noisy,omitempty"`
	// Down lists the replicas that were down and disconnected from the master.
	Down []string `json:"down,omitempty"`
	// At is the leader's time in Unix milliseconds. It is only displayed.
	At int64 `json:"at,omitempty"`
	// Past lists the last heartbeat under each earlier replication ID of this data, oldest first.
	Past []Point `json:"past,omitempty"`
}

// label is the value of fence.HeartbeatKey in a group without replicas.
type label struct {
	Origin string `json:"origin"`
	// Received is the epoch of the last cutover to the group.
	Received uint64 `json:"received,omitempty"`
}

// Label returns a value for fence.HeartbeatKey that names the data's group but has no position.
func Label(origin string, received uint64) string {
	text, _ := json.Marshal(label{origin, received})
	return string(text)
}

// ParseLabel returns the origin stored in a heartbeat or label, and the cutover epoch stored in a label. Missing values are zero.
func ParseLabel(value string) (origin string, received uint64) {
	var l label
	_ = json.Unmarshal([]byte(value), &l) // any other value has no origin
	return l.Origin, l.Received
}

// AOF describes a server's append-only file at one moment. Sizes are in bytes.
type AOF struct {
	Size int64 `json:"size"`
	// Base changes when the file is rewritten.
	Base int64 `json:"base"`
	// Offset is the server's replication offset at that moment.
	Offset int64 `json:"offset"`
}

// AOFOf extracts the AOF state from INFO. It returns nil if the server has no append-only file.
func AOFOf(info resp.Info) *AOF {
	if info["aof_enabled"] != "1" {
		return nil
	}
	return &AOF{Size: info.Int("aof_current_size") + info.Int("aof_buffer_length"), Base: info.Int("aof_base_size"), Offset: info.Int("master_repl_offset")}
}

// emptyBase is larger than a base file without keys, and smaller than one with a heartbeat.
const emptyBase = 128

// Empty reports whether the file is missing or contains no writes.
func (f *AOF) Empty() bool { return f == nil || f.Size <= emptyBase }

// since returns how much the file has grown. ok is false if there is no file, or if it was rewritten.
func (f *AOF) since(then AOF) (growth int64, ok bool) {
	if f == nil {
		return 0, false
	}
	if then.Base == 0 && f.Base <= emptyBase { // a new server includes its empty base file in the AOF size only after a restart
		then.Size, then.Base = then.Size+f.Base, f.Base
	}
	return f.Size - then.Size, f.Size >= then.Size && f.Base <= then.Base
}

// ParseHeartbeat decodes a value of fence.HeartbeatKey. It returns nil if the value is not a heartbeat.
func ParseHeartbeat(value string) *Heartbeat {
	var h Heartbeat
	if err := json.Unmarshal([]byte(value), &h); err != nil || h.Epoch == 0 {
		return nil
	}
	return &h
}

// NoisySince reports whether the replication stream has grown significantly more than an AOF since an earlier heartbeat.
func (h Heartbeat) NoisySince(earlier Heartbeat) bool {
	const occasional = 256
	for addr, file := range h.AOFs {
		then, sampled := earlier.AOFs[addr]
		if growth, ok := file.since(then); sampled && ok && file.Offset-then.Offset > growth+occasional {
			return true
		}
	}
	return false
}

// String returns the value to store.
func (h Heartbeat) String() string {
	text, _ := json.Marshal(h) // cannot fail for strings and integers
	return string(text)
}

// size returns the length of the command that stores the heartbeat.
func (h Heartbeat) size() int64 {
	return int64(len(resp.AppendCommandStrings(nil, "SET", fence.HeartbeatKey, h.String())))
}
