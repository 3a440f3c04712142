package admin

import (
	"cmp"
	"context"
	"time"

	"codis/admin/fleet/supervisor"
	"codis/admin/internal/headroom"
	"codis/admin/internal/warning"
	"codis/migrate/probe"
	"codis/raftstore/period"
	"codis/raftstore/topology"
)

// Room describes the memory of a group's master, or the disk of a node.
type Room = headroom.Room

// Headroom holds the group and the node that will run out of space first.
type Headroom struct {
	Memory *Room `json:"memory" doc:"Of a master that rejects writes when it is full; the size is maxmemory, or else its host's RAM"`
	Disk   *Room `json:"disk" doc:"Of a node with managed servers; the journal counts as free, since it shrinks when needed"`
}

// TrackHeadroom samples memory and disk use until ctx is done. It runs on the leader.
func (o *Ops) TrackHeadroom(ctx context.Context, probed func() map[string]probe.Health, disks func() map[string]supervisor.Disk) {
	o.disks.Store(&disks)
	defer o.disks.Store(nil)
	defer o.headroom.Observe(time.Time{}, nil)
	for {
		select {
		case now := <-period.After(headroom.Every):
			o.headroom.Observe(now, append(memoryRooms(o.cfg.Store.State(), probed()), diskRooms(disks())...))
		case <-ctx.Done():
			return
		}
	}
}

func memoryRooms(s *topology.State, health map[string]probe.Health) (list []Room) {
	for _, id := range sortedKeys(s.Groups) {
		h := health[s.Groups[id].Master]
		if size := cmp.Or(h.MaxMemory, h.HostMemory()); size > 0 && h.Memory >= 0 && !h.Evicts() {
			list = append(list, Room{Group: id, UsedBytes: h.Counted, SizeBytes: size})
		}
	}
	return list
}

func diskRooms(disks map[string]supervisor.Disk) (list []Room) {
	for _, id := range sortedKeys(disks) {
		if d := disks[id]; d.Size > 0 {
			list = append(list, Room{Node: id, UsedBytes: d.Size - d.Free, SizeBytes: d.Size})
		}
	}
	return list
}

// headroomOf returns the headroom as far as this node knows it.
func (o *Ops) headroomOf(s *topology.State, health map[string]probe.Health) (h Headroom) {
	memory := memoryRooms(s, health)
	if h.Memory = o.headroom.Tightest(memory); h.Memory != nil && h.Memory.FullInSeconds != nil {
		h.Memory.Command = roomCommand(s, *h.Memory, memory)
	}
	if disks := o.disks.Load(); disks != nil {
		h.Disk = o.headroom.Tightest(diskRooms((*disks)()))
	}
	if h.Disk != nil && h.Disk.FullInSeconds != nil {
		h.Disk.Command = warning.Cmd("CODIS.SCALE", "GROUPS", len(s.Groups)+1)
	}
	return h
}

// roomCommand returns the command that relieves a group's memory: a rebalance if the others have much more room, and otherwise another
// group. It returns nil if that group would have to be an external one.
func roomCommand(s *topology.State, full Room, all []Room) []string {
	mean := 0.0
	for _, r := range all {
		mean += r.Share() / float64(len(all))
	}
	switch {
	case full.Share() > 1.2*mean:
		return warning.Cmd("CODIS.REBALANCE", "BY", "memory")
	case s.Fleet.Manages(full.Group):
		return warning.Cmd("CODIS.SCALE", "GROUPS", len(s.Groups)+1)
	}
	return nil
}
