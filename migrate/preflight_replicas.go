package migrate

import (
	"context"
	"encoding/binary"
	"slices"
	"strings"

	"codis/migrate/redis"
)

// checkReplicas checks that every reachable replica of the target can store what the source has, and reports whether they
// can. A replica that rejects a command still advances its offset, so its master does not notice. This runs before the
// probe value is restored, which such a replica would reject, too.
func (i *inspection) checkReplicas(ctx context.Context) bool {
	g := i.state.Groups[i.pair.to]
	for _, f := range i.replicas {
		missing := slices.DeleteFunc(slices.Clone(i.from.Modules), func(name string) bool { return slices.Contains(f.Modules, name) })
		switch {
		case f.Rejected > 0 || g.HasDiverged(f.Addr):
			i.add("replicas", ResultFail, "replica %s has diverged from its master; repair it as CODIS.INFO describes, or CODIS.GROUP DETACH %d %s", f.Addr, g.ID, f.Addr)
		case !i.readable(ctx, f):
			i.add("format", ResultFail, "replica %s (%s) cannot read values of the source (%s) and would silently drop them; upgrade it, or CODIS.GROUP DETACH %d %s",
				f.Addr, f.VersionText(), i.from.VersionText(), g.ID, f.Addr)
		case f.Databases > 0 && f.Databases <= i.highestDatabase():
			i.add("databases", ResultFail, "replica %s has %d, but the source uses database %d", f.Addr, f.Databases, i.highestDatabase())
		case len(missing) > 0:
			i.add("modules", ResultWarn, "replica %s lacks %s: the job stops if it rejects a key of their types", f.Addr, strings.Join(missing, ", "))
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

// lastSharedFormat is the last RDB version that Redis and Valkey have in common. Each rejects the other's later ones.
const lastSharedFormat = 11

// readable reports whether a replica of the target accepts the source's DUMP payloads. A replica takes no RESTORE from
// clients, so their RDB versions are compared.
func (i *inspection) readable(ctx context.Context, replica redis.Facts) bool {
	if replica.Product == i.to.Product && !replica.OlderThan(i.to.Capabilities) {
		return true // it reads what its master reads, and inspection.format tries that
	}
	source, own := i.rdbVersion(ctx, i.pair.from, i.from), i.rdbVersion(ctx, i.pair.to, replica)
	if source == 0 || own == 0 {
		return !replica.OlderThan(i.from.Capabilities)
	}
	return source <= own && (source <= lastSharedFormat || replica.Product == i.from.Product)
}

// rdbVersion returns the version of a server's payloads; 0 if it does not say.
func (i *inspection) rdbVersion(ctx context.Context, group int, f redis.Facts) int {
	if !f.AtLeast(7, 0) {
		return 9 // Redis 5.0 to 6.2
	}
	c, err := redis.Dial(ctx, redis.TargetFor(i.state, group, f.Addr))
	if err != nil {
		return 0
	}
	defer c.Close()
	const footer = 2 + 8 // the version and a checksum
	r, err := c.Do(ctx, "FUNCTION", "DUMP")
	if err != nil || len(r.Str) < footer {
		return 0
	}
	return int(binary.LittleEndian.Uint16(r.Str[len(r.Str)-footer:]))
}
