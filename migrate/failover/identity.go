package failover

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"time"

	"codis/migrate/fence"
	"codis/migrate/internal/safety"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// A group's data carries the group's label in fence.HeartbeatKey (SAFETY F9). The label is checked whenever a server's
// process is not the recorded one.

// foreignData identifies the origin of a new process's data, or returns nil if the data belongs to the group. The owners callback
// counts sampled keys per owning group, and is called only if the label is inconclusive.
//
// An empty server has no origin, and is treated as having lost its data. A group that is deleted and added again is another group. Not
// even CODIS.GROUP REPLACE accepts the keys of another group of this cluster.
func foreignData(s *topology.State, g topology.Group, c dataCopy, owners func() map[int]int) *safety.Foreign {
	own := s.Label(g.ID)
	m, managed := managedAt(s, c.addr)
	other := groupOfLabel(s, c.label)
	// The server's files may be older than the label.
	pending := g.Identity == nil || slices.Contains(g.Identity.Pending, c.addr)
	switch {
	case c.label == own && (!managed || m.RunsWith(c.configFile)):
		return nil
	case pending && g.Identity != nil && c.label != "" && c.label == g.Identity.Former:
		return nil
	case other != 0 && other != g.ID && (g.Identity != nil || c.at.Keys > 0 && owners()[g.ID] == 0):
		return &safety.Foreign{Group: other, Whose: fmt.Sprint("the data of group ", other)}
	case managed && !m.RunsWith(c.configFile):
		return &safety.Foreign{Whose: "the data of another process than the managed server " + m.ID}
	case c.at.Keys == 0, c.label != "" && g.Identity == nil:
		return nil
	case c.label != "":
		cluster, group := topology.SplitLabel(c.label)
		if s.OwnsLabel(c.label) {
			return &safety.Foreign{Whose: fmt.Sprint("the data of a deleted group ", group)}
		}
		return &safety.Foreign{Whose: fmt.Sprintf("the data of group %d of cluster %.40q", group, cluster)}
	case managed, c.knownStream(g):
		return nil
	}
	return unlabelled(s, g.ID, owners(), pending)
}

// conclusive is the significance level for attributing a sample of keys to a group.
const conclusive = 1e-6

// unlabelled identifies data without a label by the slots of its keys. After FLUSHALL or an eviction, the label is missing until
// the next heartbeat.
//
// That takes up to a second. Only a FLUSHALL that a node forwards outside a script restores the label immediately.
func unlabelled(s *topology.State, group int, sample map[int]int, pending bool) *safety.Foreign {
	for owner, keys := range sample {
		slots := 0
		for _, slot := range s.Slots {
			if slot.Group == owner {
				slots++
			}
		}
		switch {
		case len(sample) > 1 || math.Pow(float64(slots)/topology.SlotCount, float64(keys)) > conclusive:
		case owner == group:
			return nil
		case owner != 0 && !migrating(s):
			return &safety.Foreign{Group: owner, Whose: fmt.Sprint("the keys of group ", owner)}
		}
	}
	if pending {
		return nil
	}
	return &safety.Foreign{Whose: "data of unknown origin"}
}

func migrating(s *topology.State) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(s.Jobs)), func(j topology.Job) bool { return len(j.Batches) > 0 })
}

// knownStream reports whether the copy was saved under one of the group's replication IDs.
func (c dataCopy) knownStream(g topology.Group) bool {
	return c.at.ReplID != "" && (g.Origin != nil && g.Origin.ReplID == c.at.ReplID ||
		slices.ContainsFunc(g.Servers, func(v topology.Server) bool { return v.ReplID == c.at.ReplID }))
}

// groupOfLabel returns the existing group that a label names; 0 if there is none.
func groupOfLabel(s *topology.State, label string) int {
	_, id := topology.SplitLabel(label)
	if _, exists := s.Groups[id]; !exists || s.Label(id) != label {
		return 0
	}
	return id
}

func managedAt(s *topology.State, addr string) (topology.ManagedServer, bool) {
	for _, m := range s.Fleet.Servers {
		if m.Addr == addr && m.Active() {
			return m, true
		}
	}
	return topology.ManagedServer{}, false
}

// sampleOwners counts some keys of a server's largest database by the groups that own their slots.
func sampleOwners(ctx context.Context, c *resp.Client, s *topology.State, keys map[int]int64) map[int]int {
	db, owners, placement := 0, map[int]int{}, s.Placement()
	for number, n := range keys {
		if n > keys[db] {
			db = number
		}
	}
	replies, err := c.Pipeline(ctx, []string{"SELECT", strconv.Itoa(db)}, []string{"SCAN", "0", "COUNT", "200"}, []string{"SELECT", "0"})
	if err != nil || len(replies[1].Array) != 2 {
		return nil
	}
	for _, key := range replies[1].Array[1].Array {
		if !fence.IsReserved(key.Str) {
			owners[s.Slots[placement.Slot(db, key.Str)].Group]++
		}
	}
	return owners
}

// foreignProcess is a process that was found with foreign data.
type foreignProcess struct {
	runID string
	copy  safety.Copy
}

// identify checks whether new server processes have the group's data, regardless of the master's state.
func (d *decision) identify() {
	for _, server := range d.g.Servers {
		h := d.o.seen[server.Addr]
		if !hasRestarted(h, server) || h.State == probe.StateLoading {
			continue
		}
		d.add(action{step: stepIdentify, addr: server.Addr})
		if f := d.o.servers[server.Addr].foreign; f.runID == h.RunID {
			d.raise(d.foreignAlarm(f.copy))
		}
	}
}

func (d *decision) foreignAlarm(c safety.Copy) Alarm {
	a := Alarm{Code: "foreign-data", Server: c.Addr,
		Text:   fmt.Sprintf("the server at %s has %s, so it is neither served nor overwritten", c.Addr, c.Foreign.Whose),
		Advice: "stop it, and start this group's server at that address"}.WithEvidence(c.String())
	if c.Foreign.Group != 0 {
		a.Advice = "start each server at the address that CODIS.GROUPS lists for it"
	}
	if m, managed := managedAt(d.s, c.Addr); managed {
		a.Advice = fmt.Sprintf("check that this process belongs at that address, and that servers/%s on node %s has the right files", m.ID, m.Node)
	}
	masterUsable := d.master.State == probe.StateUp && d.master.RunID == d.recorded.RunID
	switch {
	case c.Foreign.Group != 0 && c.Keys > 0 && (c.Addr == d.g.Master || !d.complete(d.s.Groups[c.Foreign.Group])):
		// The other group may need this data, so no command is offered.
	case c.Addr == d.g.Master:
		a = a.WithChoice("if the group should serve this data instead of its own", forceCommand("REPLACE", d.g.ID, c.Addr))
	case masterUsable && c.Foreign.Group != 0:
		a = a.WithChoice(fmt.Sprintf("since group %d has all of its servers, if this one should be overwritten", c.Foreign.Group), forceCommand("RESYNC", d.g.ID, c.Addr))
	case masterUsable:
		a = a.WithChoice("if this server should be overwritten, after a copy of its data is kept", groupCommand("RESYNC", d.g.ID, c.Addr))
	}
	return a
}

// complete reports whether each of a group's recorded processes is up at its own address.
func (d *decision) complete(g topology.Group) bool {
	return !slices.ContainsFunc(g.Servers, func(v topology.Server) bool {
		h := d.o.seen[v.Addr]
		return h.State != probe.StateUp || h.RunID != v.RunID
	})
}

// inspectIdentity records whether a new process has foreign data.
func (r *reconciler) inspectIdentity(ctx context.Context, a action) error {
	ctx, cancel := context.WithTimeout(ctx, r.c.cfg.StepTimeout)
	defer cancel()
	s := r.c.store.State()
	g := s.Groups[r.group]
	if indexOf(g, a.addr) < 0 {
		return nil
	}
	c := inspectCopy(ctx, s, g, a.addr)
	r.updateServer(a.addr, func(s *serverState) {
		if c.foreign != nil {
			s.foreign = foreignProcess{runID: c.runID, copy: safety.Copy{Addr: a.addr, Keys: c.at.Keys, Foreign: c.foreign}}
		} else if c.readable() {
			s.foreign = foreignProcess{}
		}
	})
	return nil
}

// aofDelay is how long a write may take to reach an AOF on disk with appendfsync everysec.
const aofDelay = 2 * time.Second

// labelSample is a server's persistence state when it was first seen with the group's label.
type labelSample struct {
	runID, lastSave string
	at              time.Time
}

// identity returns the servers whose files may lack the group's label. infos holds their INFO by address. found is the master's
// current label, which is about to be replaced unless it is the group's.
func (m *heartbeatWriter) identity(s *topology.State, g topology.Group, infos map[string]resp.Info, found string) *topology.Identity {
	master, next := redis.ParseFacts(g.Master, infos[g.Master]), &topology.Identity{}
	labelled := found == s.Label(g.ID)
	if !labelled || m.labels == nil {
		m.labels, m.labelOffset = map[string]labelSample{}, -1
	}
	if labelled && m.labelOffset < 0 {
		m.labelOffset = master.Offset
	}
	for _, server := range g.Servers {
		info := infos[server.Addr]
		f := redis.ParseFacts(server.Addr, info)
		hasLabel := labelled && f.ReplID == master.ReplID && f.Offset >= m.labelOffset && (f.LinkUp || server.Addr == g.Master)
		doubtful := !labelled || g.Identity == nil || slices.Contains(g.Identity.Pending, server.Addr)
		if master.Evicts() || doubtful && !m.savedLabel(f, info, hasLabel) {
			next.Pending = append(next.Pending, server.Addr)
		}
	}
	switch {
	case next.Pending == nil:
	case !labelled && found != "":
		next.Former = found
	case g.Identity != nil:
		next.Former = g.Identity.Former
	}
	return next
}

// savedLabel reports whether a server's files on disk either contain the group's label or contain no keys.
func (m *heartbeatWriter) savedLabel(f redis.Facts, info resp.Info, hasLabel bool) bool {
	aof := info["aof_enabled"] == "1"
	switch {
	case info["rdb_bgsave_in_progress"] != "0" || f.Syncing || aof && notDurable(f.Addr, info) != nil:
		return false
	case aof && f.TotalKeys() == 0, !aof && info["rdb_saves"] == "0" && info["rdb_last_load_keys_loaded"] == "0":
		return true
	case !hasLabel:
		return false
	}
	first := m.labels[f.Addr]
	if first.runID != f.RunID {
		m.labels[f.Addr] = labelSample{runID: f.RunID, lastSave: info["rdb_last_save_time"], at: time.Now()}
		return false
	}
	if aof {
		return time.Since(first.at) >= aofDelay
	}
	return info["rdb_last_save_time"] != first.lastSave
}

// awaitsAOF reports whether a server received the label so recently that it may not have reached the AOF on disk yet.
func (m *heartbeatWriter) awaitsAOF() bool {
	return m.labelOffset < 0 || slices.ContainsFunc(slices.Collect(maps.Values(m.labels)), func(l labelSample) bool { return time.Since(l.at) < 2*aofDelay })
}

// recordIdentity commits a group's Identity if it has changed. It must succeed before a former label is replaced.
func (r *reconciler) recordIdentity(ctx context.Context, g topology.Group, next *topology.Identity) error {
	if next.Equal(g.Identity) {
		return nil
	}
	_, err := r.c.propose(ctx, topology.Command{ExpectGroupEpoch: g.Epoch, Body: topology.GroupIdentity{Group: g.ID, Identity: *next}})
	return err
}
