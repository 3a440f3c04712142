package migrate

import (
	"slices"
	"strings"
)

// checkReplicas checks that every reachable replica of the target can store what the source has, and reports whether they
// can. A replica that rejects a command still advances its offset, so its master does not notice.
func (i *inspection) checkReplicas() bool {
	g := i.state.Groups[i.pair.to]
	for _, f := range i.replicas {
		missing := slices.DeleteFunc(slices.Clone(i.from.Modules), func(name string) bool { return slices.Contains(f.Modules, name) })
		switch {
		case f.Rejected > 0 || g.HasDiverged(f.Addr):
			i.add("replicas", ResultFail, "replica %s has diverged from its master; repair it as CODIS.INFO describes, or CODIS.GROUP DETACH %d %s FORCE", f.Addr, g.ID, f.Addr)
		case f.Databases > 0 && f.Databases <= i.highestDatabase():
			i.add("databases", ResultFail, "replica %s has %d, but the source uses database %d", f.Addr, f.Databases, i.highestDatabase())
		case len(missing) > 0:
			i.add("modules", ResultWarn, "replica %s lacks %s: slots with keys of module types are not migrated", f.Addr, strings.Join(missing, ", "))
		}
	}
	return i.report.Err() == nil
}

func (i *inspection) highestDatabase() (highest int) {
	for db := range i.from.Keys {
		highest = max(highest, db)
	}
	return highest
}
