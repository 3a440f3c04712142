package safety

import (
	"fmt"
	"time"

	"codis/migrate/position"
)

// Group describes the copies of a group's data.
type Group struct {
	Master string
	Copies []Copy
	// Promoting is set during a promotion.
	Promoting bool
	// Promoted is the epoch of the last promotion.
	Promoted uint64
	// RolledBack is set while the group has an unacknowledged rollback.
	RolledBack bool
	// Migrated is the master's position at the last cutover to this group.
	Migrated position.Point
}

func (g Group) find(addr string) Copy {
	for _, c := range g.Copies {
		if c.Addr == addr {
			return c
		}
	}
	return Copy{}
}

// Copy is one server's data.
type Copy struct {
	Addr string
	// Err is the reason why the server could not be inspected. Keys and Age then come from the last probe.
	Err error
	// Keys is the number of client keys, or -1 if unknown.
	Keys int64
	// Age is the time since the data was last known to be current, or negative if unknown.
	Age time.Duration
	// Foreign is nil if the data belongs to the group.
	Foreign *Foreign
	// At is the position at which the data ends, and Lineage describes the writes that it includes. Only a verified master has
	// Lineage.Current.
	At      position.Copy
	Lineage position.Lineage
	// OwnWrites is true if the server has accepted writes as a master without having been promoted.
	OwnWrites bool
	// Followed is true if the server was last recorded under the master's current replication ID, or was never in sync.
	Followed bool
	// InSync is true if the server replicates from the master, has caught up and has not diverged.
	InSync bool
	// Diverged is true if the server lacks data although its offset may be current.
	Diverged bool
	// Resumes is true if the master can serve this server a partial resynchronization.
	Resumes bool
	// NotDurable is the reason why the server's AOF is incomplete. It is nil if the AOF is complete or disabled.
	NotDurable error
	// Version is the server's product and version. Format is its RDB version, or 0 if that is unknown or the same for the whole
	// group.
	Version string
	Format  int
	Fork    Fork
}

// Foreign describes data that does not belong to the group.
type Foreign struct {
	// Whose describes the data's origin in messages. It completes the sentence "it has ...".
	Whose string
	// Group is the group of this cluster that the data belongs to, or 0.
	Group int
}

// Fork describes the unreplicated writes of a former master.
type Fork struct {
	// Exists is true if the server is a former master that has diverged.
	Exists bool
	// Forced means that an operator forced the promotion.
	Forced bool
	// Incomparable means that the promoted server's replication offset did not reflect its data.
	Incomparable bool
	// Measured means that Writes and Bytes were read from the former master's backlog. Writes excludes deletions.
	Measured      bool
	Writes, Bytes int64
}

func (c Copy) holdsNothing() bool { return c.Err == nil && c.Keys == 0 }

// valkeyFormat is the first RDB version of Valkey's own numbering, and commonFormat the last one shared with Redis.
const valkeyFormat, commonFormat = 80, 11

// loads reports whether c can load a snapshot of master.
func (c Copy) loads(master Copy) bool {
	own, offered := c.Format, master.Format
	return own == 0 || offered <= own && (own < valkeyFormat || offered <= commonFormat || offered >= valkeyFormat)
}

func (c Copy) incompatibility(master Copy) error {
	if c.loads(master) {
		return nil
	}
	return fmt.Errorf("%w: %s (%s) cannot load the data of %s (%s)", ErrIncompatible, c.Addr, c.Version, master.Addr, master.Version)
}

// String describes the copy for an operator.
func (c Copy) String() string {
	text := c.Addr + ": "
	if c.Err != nil {
		text += "unreachable or loading, last seen with "
	}
	switch {
	case c.Keys >= 0:
		text += fmt.Sprint(c.Keys, " keys")
	case c.Err != nil:
		return c.Addr + ": unreachable or loading, key count and age unknown"
	}
	switch {
	case c.Foreign != nil:
		return text + ", " + c.Foreign.Whose
	case c.Diverged && c.Keys > 0:
		return text + ", diverged"
	case c.Err == nil && (c.InSync || c.Lineage.Current != ""):
		return text + ", current"
	case c.Age >= 0:
		return fmt.Sprintf("%s, as of %v ago", text, c.Age.Round(time.Second))
	}
	return text + ", age unknown"
}
