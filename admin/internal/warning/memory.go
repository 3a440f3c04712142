package warning

import (
	"fmt"
	"strings"

	"codis/migrate/keyspace"
	"codis/migrate/probe"
	"codis/raftstore/topology"
	"codis/router/bytesize"
)

const (
	// nearlyFull is the fraction of maxmemory that triggers a notice.
	nearlyFull = 0.9
	// relieved is a fraction of maxmemory. A remedy suggests a migration only if that would bring the groups below it.
	relieved = 0.85
	// notable is the minimum fraction of a server's used memory that a consumer must have for a warning to name it.
	notable = 0.2
	// The notice mass-eviction needs at least minEvicted evicted keys, which must be at least massShare of the evicted and remaining keys
	// together.
	minEvicted, massShare = 20, 0.25
	// The notice memory-resident needs a resident size of at least residentRatio times the used memory, and at least minResidentExcess bytes
	// more than it.
	residentRatio, minResidentExcess = 1.5, 64 << 20
	// maxNamed is the length in bytes of the longest key name that a warning shows.
	maxNamed = 128
)

// Contents holds the largest parts of a group's data. It is zero if they are unknown.
type Contents struct {
	Key    keyspace.BigKey
	Prefix keyspace.Prefix
	// Slot is the largest slot, and SlotBytes its size.
	Slot      int
	SlotBytes int64
}

// ContentsOf summarizes a survey.
func ContentsOf(u keyspace.Usage) (c Contents) {
	if len(u.Biggest) > 0 && len(u.Prefixes) > 0 {
		c.Key, c.Prefix = u.Biggest[0], u.Prefixes[0]
	}
	for slot, load := range u.Slots {
		if load.Bytes > c.SlotBytes {
			c.Slot, c.SlotBytes = slot, load.Bytes
		}
	}
	return c
}

// LacksMemory reports whether a warning is about a group at or near maxmemory. It then needs Observation.Contents.
func LacksMemory(w Warning) bool {
	return w.Code == "memory-full" || w.Code == "memory-high" || w.Code == "mass-eviction"
}

// NearlyFull reports whether a master rejects writes for lack of memory, or soon will.
func NearlyFull(h probe.Health) bool {
	return h.State == probe.StateUp && h.MaxMemory > 0 && h.Policy == "noeviction" && float64(h.Counted) > nearlyFull*float64(h.MaxMemory)
}

// littleToEvict reports whether a master evicts only keys with a TTL, and less than 1% of its keys have one.
func littleToEvict(h probe.Health) bool {
	return h.State == probe.StateUp && strings.HasPrefix(h.Policy, "volatile-") && 100*h.VolatileKeys < h.Keys
}

// memory warns about a master at or near maxmemory. refused is its rate of OOM errors.
func (c *collector) memory(g topology.Group, refused float64) {
	h, share := c.Servers[g.Master], c.usedShare(g.ID)
	p := Problem{Level: LevelCritical, Code: "memory-full", Subject: Server(g.Master), Group: g.ID}
	limit, full := "maxmemory "+bytesize.Format(h.MaxMemory), fmt.Sprintf("group %d rejects writes because its master %s is out of memory", g.ID, g.Master)
	switch {
	case refused > 0:
		p.Cause = full + because(limit+", "+rateText("OOM", refused))
	case NearlyFull(h) && share > 1:
		p.Cause = full + because(limit)
	case NearlyFull(h), share > nearlyFull && littleToEvict(h):
		p.Level, p.Code = LevelNotice, "memory-high"
		p.Cause = fmt.Sprintf("group %d's master %s is nearly out of memory (%.0f %% of %s) and will reject writes at the limit", g.ID, g.Master, 100*share, limit)
	default:
		return
	}
	p.Evidence, p.Remedy = c.consumers(g)
	p.Remedy = c.withSpreading(p.Remedy, g)
	if wanted := max(h.MaxMemory, h.Counted) * 3 / 2; wanted > 0 && c.managed(g.Master) {
		size := fmt.Sprintf("%dmb", wanted>>20+1)
		p.Remedy = p.Remedy.Or("if the machines have "+size+" of memory for each server", Cmd("CODIS.SERVER.CONFIG", "SET", "maxmemory", size))
	}
	c.add(p)
}

// consumers names what uses a master's memory, and how to free it.
func (c *collector) consumers(g topology.Group) (evidence []string, r Remedy) {
	h, in := c.Servers[g.Master], c.Contents[g.ID]
	note := func(bytes int64, what, advice string) {
		if bytes > 0 && float64(bytes) >= notable*float64(h.Counted) {
			evidence, r.Advice = append(evidence, bytesize.Format(bytes)+" is used by "+what), joinNonEmpty(", or ", r.Advice, advice)
		}
	}
	note(h.ClientBuffers, "client buffers", "close the connections with a large tot-mem in CLIENT LIST on that server")
	note(h.Scripts, "cached scripts", "run SCRIPT FLUSH")
	key, prefix := in.Key, in.Prefix
	if len(key.Key) <= maxNamed {
		note(key.Bytes, fmt.Sprintf("the %s %q in database %d", key.Type, key.Key, key.DB), "shrink or UNLINK that key")
	} else {
		note(key.Bytes, fmt.Sprintf("one %s with a long name", key.Type), "shrink or UNLINK the first key in CODIS.BIGKEYS")
	}
	if prefix.Prefix != "" && prefix.Bytes > 2*key.Bytes {
		note(prefix.Bytes, fmt.Sprintf("%d keys with the prefix %q, %d %% of it without a TTL", prefix.Keys, prefix.Prefix, 100*prefix.NoTTLBytes/prefix.Bytes),
			"delete keys with that prefix")
	}
	if in.SlotBytes > 2*key.Bytes {
		note(in.SlotBytes, fmt.Sprintf("slot %d, which no migration can split", in.Slot), "")
	}
	note(h.BacklogMemory, "the replication backlog", "lower repl-backlog-size")
	raise := "raise its limit"
	if !c.managed(g.Master) { // a node would revert a direct CONFIG SET
		raise += " with CONFIG SET maxmemory on the group's servers"
	}
	r.Advice = joinNonEmpty(", or ", r.Advice, raise)
	return evidence, r
}

// withSpreading adds the migration that would relieve a group, if there is one.
func (c *collector) withSpreading(r Remedy, g topology.Group) Remedy {
	h, in := c.Servers[g.Master], c.Contents[g.ID]
	roomIn := func(limit int64) float64 { return relieved*float64(limit) - float64(h.BacklogMemory) } // a migration fills its targets' backlogs
	room, transient := roomIn(h.MaxMemory), float64(h.ClientBuffers+h.Scripts)
	notSurveyed := in.SlotBytes == 0
	muchIsTransient := transient >= notable*float64(h.MaxMemory)
	slotTooLarge := float64(in.SlotBytes)+transient > room
	if notSurveyed || muchIsTransient || slotTooLarge {
		return r
	}
	total, groups := 0.0, float64(len(c.State.Groups))
	for _, other := range c.State.Groups { // a rebalance gives all groups the same amount, so the lowest limit counts
		master := c.Servers[other.Master]
		if total += float64(master.Counted - master.BacklogMemory); master.MaxMemory > 0 {
			room = min(room, roomIn(master.MaxMemory))
		}
	}
	switch {
	case room < notable*float64(h.MaxMemory):
		return r
	case groups > 1 && total/groups < room:
		return r.Or("if the other groups have room", Cmd("CODIS.REBALANCE", "BY", "memory"))
	case c.managed(g.Master):
		return r.Or("if the nodes have room for more servers", Cmd("CODIS.SCALE", "GROUPS", int(max(groups, total/room))+1))
	}
	r.Advice += ", or add a group and rebalance by memory"
	return r
}

// eviction warns about a master that has just evicted much of its data. The steady eviction of a full cache is no problem.
func (c *collector) eviction(g topology.Group) {
	h := c.Servers[g.Master]
	evicted := h.RecentlyEvicted()
	if h.State != probe.StateUp || evicted < minEvicted || float64(evicted) < massShare*float64(h.Keys+evicted) {
		return
	}
	p := Problem{Level: LevelNotice, Code: "mass-eviction", Subject: Server(g.Master), Group: g.ID,
		Cause: fmt.Sprintf("group %d has evicted %d keys within a minute, and has %d left (maxmemory %s, %s)", g.ID, evicted, h.Keys, bytesize.Format(h.MaxMemory), h.Policy)}
	if p.Evidence, p.Remedy = c.consumers(g); c.usedShare(g.ID) < hasRoom {
		p.Evidence, p.Remedy = []string{"it has room again, so the cause was temporary, such as client buffers or a large key"}, Advise("if it recurs, raise maxmemory")
	}
	c.add(p)
}

// resident warns about the server of a group that holds the most memory beyond what it uses.
func (c *collector) resident(g topology.Group) {
	var worst probe.Health
	for _, srv := range g.Servers {
		h := c.Servers[srv.Addr]
		isHigh := float64(h.Resident) >= residentRatio*float64(h.Memory)
		isWorst := h.Resident-h.Memory > worst.Resident-worst.Memory
		if h.Addr = srv.Addr; h.State == probe.StateUp && isHigh && isWorst {
			worst = h
		}
	}
	if worst.Resident-worst.Memory < minResidentExcess {
		return
	}
	p := Problem{Level: LevelNotice, Code: "memory-resident", Subject: Group(g.ID), Group: g.ID,
		Cause: fmt.Sprintf("server %s of group %d has %s resident for %s of data, and maxmemory does not limit the difference",
			worst.Addr, g.ID, bytesize.Format(worst.Resident), bytesize.Format(worst.Memory)),
		Remedy: Advise("this is usually fragmentation after deletions; new keys reuse that memory, and a restart frees it")}
	if c.managed(worst.Addr) {
		p.Remedy = p.Remedy.Or("if the machine needs the memory", Cmd("CODIS.SERVER", "RESTART"))
	}
	c.add(p)
}
