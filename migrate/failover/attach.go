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

// Attach asks whether a server may join a group.
type Attach struct {
	// Candidate is what Inspect returned for the server.
	Candidate redis.Facts
	// Master is what Inspect returned for the group's master; nil when the candidate
	// is to be the master.
	Master *redis.Facts
	// Databases is how many clients use; 0 when that is not known.
	Databases int
	// Force says that a person accepts that the candidate loses its data or its
	// present master.
	Force bool
}

// Action is what has to be done to the candidate before it may be attached.
type Action uint8

const (
	// ActionNone: attach it as it is.
	ActionNone Action = iota
	// ActionFollow: make it follow the group's master, see BeginFollow.
	ActionFollow
)

func (a Action) String() string {
	if a == ActionFollow {
		return "follow"
	}
	return "none"
}

// Verdict is the answer when the server may be attached.
type Verdict struct {
	Action Action
	// Notes say what will be done. Warnings say what a person should look at. Each is
	// one line of text, to be shown before the action.
	Notes, Warnings []string
}

// CheckAttach decides, from facts alone, whether and how a server may join a group.
// Its errors are *Error. It does not check that the server is in no other group: the
// replicated state knows that.
func CheckAttach(a Attach) (Verdict, error) {
	if a.Candidate.Loading {
		// The numbers of keys, on which the verdict is based, are not complete.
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

// checkDatabases refuses a server with which clients would lose databases that they use, or one with keys in databases that
// they can't select.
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
	return Verdict{Warnings: remarks(c.Addr, c.Capabilities)}, nil
}

func checkReplica(c, master redis.Facts, force bool) (Verdict, error) {
	refuse := func(kind error, text, hint string) (Verdict, error) {
		return Verdict{}, &redis.Error{Addr: c.Addr, Kind: kind, Text: text, Hint: hint}
	}
	follow := func(format string, args ...any) (Verdict, error) {
		return Verdict{Action: ActionFollow, Notes: []string{fmt.Sprintf(format, args...)}, Warnings: append(remarks(c.Addr, c.Capabilities), differences(c.Addr, c.Capabilities, master.Addr, master.Capabilities)...)}, nil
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
	// A master in its own right: its data is replaced when it is made to follow.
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

// checkFollower is about a candidate that is already a replica, of any server.
func checkFollower(c, master redis.Facts, force bool) (Verdict, error) {
	v := Verdict{Warnings: append(remarks(c.Addr, c.Capabilities), differences(c.Addr, c.Capabilities, master.Addr, master.Capabilities)...)}
	switch lineageOf(c, master) {
	case lineageOurs:
		switch {
		case c.LinkUp:
		case c.Syncing:
			v.Warnings = append(v.Warnings, c.Addr+" is still synchronizing with "+master.Addr)
		default:
			v.Action = ActionFollow
			v.Notes = append(v.Notes, fmt.Sprintf("%s replicates from %s but its link is down: its credentials are reapplied", c.Addr, master.Addr))
		}
		return v, nil
	case lineageLikely:
		v.Warnings = append(v.Warnings, fmt.Sprintf("%s replicates from %s, which this node cannot reach; the replication ID matches %s, so both are treated as the same server",
			c.Addr, c.MasterAddr, master.Addr))
		return v, nil
	case lineageChain:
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

// lineage says whom a replica follows, from the view of a group.
type lineage uint8

const (
	lineageOther  lineage = iota
	lineageOurs           // the group's master, directly
	lineageLikely         // the same history, through an address that can't be asked from here
	lineageChain          // a replica
)

func lineageOf(c, master redis.Facts) lineage {
	sameHistory := c.LinkUp && c.ReplID != "" && c.ReplID == master.ReplID
	switch {
	case c.LinkUp && !sameHistory:
		// Whatever the address says: 127.0.0.1 is another server on another host.
		return lineageOther
	case c.MasterRunID != "" && c.MasterRunID == master.RunID:
		return lineageOurs
	case c.MasterRole == redis.RoleReplica:
		return lineageChain
	case c.MasterRunID == "" && c.MasterAddr == master.Addr:
		return lineageOurs
	case c.MasterRunID == "" && sameHistory:
		return lineageLikely
	default:
		// This holds even if the addresses are the same text: another server answered
		// there.
		return lineageOther
	}
}

// forgetPromotion is a script. KEYS has the group's key. ARGV has the epoch that the key
// must have, and the one that it gets. PERSIST is there for full servers, see
// setKey.
const forgetPromotion = `redis.call('PERSIST',KEYS[1])
if redis.call('GET',KEYS[1])~=ARGV[1] then return 0 end
redis.call('SET',KEYS[1],ARGV[2])
return 1`

// Forget names what another cluster has left at a master: a group's key with the
// epoch Was. Epoch is the group's epoch in this cluster.
type Forget struct {
	Master     redis.Target
	Was, Epoch uint64
}

// ForgetPromotion replaces the epoch that another cluster has left in the group's key of
// a master by one of this cluster. It does nothing if the key has changed. Replicas
// get the new key by replication. Without this the server would obey no order of
// this cluster, which has not reached the other cluster's epoch yet. The key is not
// deleted, because it still has to fence late orders of this cluster, from when the
// server was in another group.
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
