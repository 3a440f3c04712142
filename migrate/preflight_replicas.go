package migrate

import (
	"fmt"
	"slices"
	"strings"

	"codis/raftstore/topology"
)

// checkReplicas reports whether every reachable replica of the target can store the source's data. A replica that rejects a command
// still advances its offset, so its master would not notice.
func (i *inspection) checkReplicas() bool {
	g := i.state.Groups[i.pair.to]
	for _, f := range i.replicas {
		missing := slices.DeleteFunc(slices.Clone(i.from.Modules), func(name string) bool { return name == "lua" || slices.Contains(f.Modules, name) })
		switch {
		case f.Rejected > 0 || g.HasDiverged(f.Addr):
			i.add("replicas", ResultFail, "replica %s has diverged from its master; repair it as CODIS.INFO describes, or CODIS.GROUP DETACH %d %s FORCE", f.Addr, g.ID, f.Addr)
		case f.Databases > 0 && f.Databases <= i.highestDatabase():
			i.add("databases", ResultFail, "replica %s has %d, but the source uses database %d", f.Addr, f.Databases, i.highestDatabase())
		case len(missing) > 0:
			i.add("modules", ResultWarn, "replica %s lacks %s: slots with keys of module types are not migrated", f.Addr, strings.Join(missing, ", "))
		}
	}
	if err := durable(i.state, g.ID, i.inSync); err != nil {
		i.add("durability", ResultFail, "%v", err)
	}
	return i.report.Err() == nil
}

// durable returns an error if too few of the given replicas count toward the durability-replicas setting (SAFETY M5).
func durable(s *topology.State, group int, replicas []string) error {
	g, have := s.Groups[group], 0
	for _, server := range g.Servers {
		if slices.Contains(replicas, server.Addr) && !g.HasDiverged(server.Addr) {
			have++
		}
	}
	if want := s.Settings.Int("durability-replicas"); have < want {
		return fmt.Errorf("durability-replicas is %d, but group %d has %d in sync; repair or attach a replica", want, group, have)
	}
	return nil
}

func (i *inspection) highestDatabase() (highest int) {
	for db := range i.from.Keys {
		highest = max(highest, db)
	}
	return highest
}
