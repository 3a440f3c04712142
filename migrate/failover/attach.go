package failover

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"codis/migrate/fence"
	"codis/migrate/redis"
)

// Attach is the input of CheckAttach.
type Attach struct {
	// Candidate is the result of redis.Inspect for the server to attach.
	Candidate redis.Facts
	// Master is the result of redis.Inspect for the group's master. It is nil if the candidate is to become the master.
	Master *redis.Facts
	// Databases is the number of databases that clients can select, or 0 if unknown.
	Databases int
	// Force permits replacing the candidate's data or its current master.
	Force bool
}

// Action is the preparation that a candidate needs before it is attached.
type Action uint8

const (
	// ActionNone means that the candidate can be attached unchanged.
	ActionNone Action = iota
	// ActionFollow means that the candidate must first replicate from the group's master. See BeginFollow.
	ActionFollow
)

func (a Action) String() string {
	if a == ActionFollow {
		return "follow"
	}
	return "none"
}

// Verdict is the result of a successful CheckAttach.
type Verdict struct {
	Action Action
	// Notes describe the planned changes, and Warnings the problems that an operator should review. Each entry is one line.
	Notes, Warnings []string
}

// CheckAttach decides whether and how a server may join a group. It does no I/O, and its errors are of type *redis.Error.
// Membership in another group is checked by the replicated state, not here.
func CheckAttach(a Attach) (Verdict, error) {
	if a.Candidate.Loading {
		// The verdict depends on key counts, which are incomplete while the server is loading.
		return Verdict{}, &redis.Error{Addr: a.Candidate.Addr, Kind: redis.ErrLoading, Text: "it is still loading its data", Hint: "retry when loading has finished"}
	}
	if err := checkDatabases(a.Candidate, a.Databases); err != nil {
		return Verdict{}, err
	}
	if a.Master == nil {
		return checkMaster(a.Candidate)
	}
	return checkReplica(a.Candidate, *a.Master, a.Force)
}

// checkDatabases rejects a server that has fewer databases than the cluster, or keys in databases that clients cannot select.
func checkDatabases(c redis.Facts, used int) error {
	if used == 0 || !c.Known {
		return nil
	}
	if c.Databases < used {
		return &redis.Error{Addr: c.Addr, Kind: redis.ErrDatabases, Text: fmt.Sprintf("it has %d databases, but this cluster uses %d", c.Databases, used),
			Hint: fmt.Sprintf("set databases %d in its redis.conf and restart it", used)}
	}
	for _, db := range slices.Sorted(maps.Keys(c.Keys)) {
		if db >= used {
			return &redis.Error{Addr: c.Addr, Kind: redis.ErrDatabases, Text: fmt.Sprintf("it has %d keys in database %d, but this cluster has only %d databases", c.Keys[db], db, used),
				Hint: fmt.Sprintf("set databases %d in the redis.conf of all other servers and restart them, or move these keys", c.Databases)}
		}
	}
	return nil
}

func checkMaster(c redis.Facts) (Verdict, error) {
	if c.Role != redis.RoleMaster {
		return Verdict{}, &redis.Error{Addr: c.Addr, Kind: redis.ErrNotMaster, Text: "it is a replica of " + c.MasterAddr,
			Hint: "specify " + c.MasterAddr + " as the master; REPLICAOF NO ONE would split a group that is in use"}
	}
	return Verdict{Warnings: attachWarnings(c.Addr, c.Capabilities)}, nil
}

func checkReplica(c, master redis.Facts, force bool) (Verdict, error) {
	refuse := func(kind error, text, hint string) (Verdict, error) {
		return Verdict{}, &redis.Error{Addr: c.Addr, Kind: kind, Text: text, Hint: hint}
	}
	follow := func(format string, args ...any) (Verdict, error) {
		return Verdict{Action: ActionFollow, Notes: []string{fmt.Sprintf(format, args...)}, Warnings: append(attachWarnings(c.Addr, c.Capabilities), differences(c.Addr, c.Capabilities, master.Addr, master.Capabilities)...)}, nil
	}
	switch {
	case master.Role != redis.RoleMaster:
		return Verdict{}, &redis.Error{Addr: master.Addr, Kind: redis.ErrChain, Text: "the group's master is itself a replica of " + master.MasterAddr,
			Hint: "make it a master first with REPLICAOF NO ONE"}
	case c.RunID != "" && c.RunID == master.RunID:
		return refuse(redis.ErrSameServer, "it is the same server as the master "+master.Addr, "specify the address of a different server")
	case c.Replicas > 0:
		return refuse(redis.ErrChain, fmt.Sprintf("it has %d replicas of its own, and chained replication is not supported", c.Replicas),
			"point them at "+master.Addr+" first")
	case c.Role == redis.RoleReplica:
		return checkFollower(c, master, force)
	case c.Role != redis.RoleMaster:
		return refuse(redis.ErrNotRedis, "its role is unknown", "retry the command")
	}
	// The candidate is an independent master, so replication will replace its data.
	switch keys := c.ClientKeys(); {
	case keys == 0:
		return follow("%s is an empty master and becomes a replica of %s", c.Addr, master.Addr)
	case force:
		return follow("%s is a master with %d keys: they are DELETED, and it becomes a replica of %s", c.Addr, keys, master.Addr)
	default:
		return refuse(redis.ErrHasKeys, fmt.Sprintf("it is a master with %d keys, which would be deleted", keys),
			"if they are not needed, run FLUSHALL on it or use FORCE")
	}
}

// checkFollower checks a candidate that is already a replica of some server.
func checkFollower(c, master redis.Facts, force bool) (Verdict, error) {
	v := Verdict{Warnings: append(attachWarnings(c.Addr, c.Capabilities), differences(c.Addr, c.Capabilities, master.Addr, master.Capabilities)...)}
	switch upstreamOf(c, master) {
	case upstreamMaster:
		switch {
		case c.LinkUp:
		case c.Syncing:
			v.Warnings = append(v.Warnings, c.Addr+" is still synchronizing with "+master.Addr)
		default:
			v.Action = ActionFollow
			v.Notes = append(v.Notes, fmt.Sprintf("%s replicates from %s but its link is down: its credentials are reapplied", c.Addr, master.Addr))
		}
		return v, nil
	case upstreamLikely:
		v.Warnings = append(v.Warnings, fmt.Sprintf("%s replicates from %s, which this node cannot reach; the replication ID matches %s, so both are treated as the same server",
			c.Addr, c.MasterAddr, master.Addr))
		return v, nil
	case upstreamChain:
		if !force {
			return Verdict{}, &redis.Error{Addr: c.Addr, Kind: redis.ErrChain, Text: "it replicates from " + c.MasterAddr + ", which is itself a replica",
				Hint: "point it at " + master.Addr + " with REPLICAOF, or use FORCE"}
		}
	default:
		if !force {
			text := "it replicates from " + c.MasterAddr + ", not the group's master " + master.Addr
			if c.MasterAddr == master.Addr {
				text = "its master address " + c.MasterAddr + " leads to a different server than " + master.Addr + " does from this node"
			}
			return Verdict{}, &redis.Error{Addr: c.Addr, Kind: redis.ErrOtherMaster, Text: text,
				Hint: "point it at " + master.Addr + " with REPLICAOF, or use FORCE to replace its data"}
		}
	}
	v.Action = ActionFollow
	v.Notes = append(v.Notes, fmt.Sprintf("%s replicates from %s: it becomes a replica of %s and its data is replaced", c.Addr, c.MasterAddr, master.Addr))
	return v, nil
}

// upstream classifies the server from which a replica replicates.
type upstream uint8

const (
	upstreamOther  upstream = iota
	upstreamMaster          // the group's master
	upstreamLikely          // same replication ID, at an address that this node cannot reach
	upstreamChain           // another replica
)

func upstreamOf(c, master redis.Facts) upstream {
	sameStream := c.LinkUp && c.ReplID != "" && c.ReplID == master.ReplID
	switch {
	case c.LinkUp && !sameStream:
		// The replication ID overrides the address, because 127.0.0.1 names a different server on each host.
		return upstreamOther
	case c.MasterRunID != "" && c.MasterRunID == master.RunID:
		return upstreamMaster
	case c.MasterRole == redis.RoleReplica:
		return upstreamChain
	case c.MasterRunID == "" && c.MasterAddr == master.Addr:
		return upstreamMaster
	case c.MasterRunID == "" && sameStream:
		return upstreamLikely
	default:
		// Even if the addresses are equal, the run IDs show that the servers differ.
		return upstreamOther
	}
}

// forgetPromotion is a script that sets the group key, KEYS[1], to ARGV[2] if its value is ARGV[1]. See setKey for why it starts
// with PERSIST.
const forgetPromotion = `redis.call('PERSIST',KEYS[1])
if redis.call('GET',KEYS[1])~=ARGV[1] then return 0 end
redis.call('SET',KEYS[1],ARGV[2])
return 1`

// Forget is the input of ForgetPromotion. The Was field is the epoch that another cluster left in the master's group key, and Epoch
// is the group's epoch in this cluster.
type Forget struct {
	Master     redis.Target
	Was, Epoch uint64
}

// ForgetPromotion replaces another cluster's epoch in a master's group key with one of this cluster. Until then, the master and its
// replicas reject all role changes, because this cluster's epochs are lower. It fails if the key has changed in the meantime.
//
// The key is overwritten rather than deleted, because it must still fence delayed role changes from a group that the server
// belonged to earlier.
func ForgetPromotion(ctx context.Context, f Forget) error {
	c, err := redis.Dial(ctx, f.Master)
	if err != nil {
		return err
	}
	defer c.Close()
	r, err := c.Do(ctx, "EVAL", forgetPromotion, "1", fence.GroupKey, strconv.FormatUint(f.Was, 10), strconv.FormatUint(f.Epoch, 10))
	if err != nil {
		return redis.Explain(f.Master.Addr, err)
	}
	if r.Int != 1 {
		return &redis.Error{Addr: f.Master.Addr, Text: fmt.Sprintf("its group key no longer has epoch %d: nodes of another cluster are managing it", f.Was), Hint: "stop those nodes"}
	}
	return nil
}
