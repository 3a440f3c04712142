package warning

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"codis/raftstore"
	"codis/raftstore/topology"
)

// rotationLimit is how long a step of a rotation may take before it is reported. It normally takes under a second.
const rotationLimit = 10 * time.Second

// RetiredSecret is the entry of Secrets.Outdated for a node whose configuration names a retired cluster secret.
const RetiredSecret = "secret"

// Secrets holds the observations about rotations.
type Secrets struct {
	// Waiting lists what each rotation waits for. Only the leader knows it.
	Waiting map[topology.SecretKind][]string
	// Outdated lists, by node ID, the options that hold a retired or old secret.
	Outdated map[string][]string
}

// secrets warns about rotations that an operator has yet to finish.
func (c *collector) secrets() {
	if c.Status.LockedOut {
		c.add(Problem{Level: LevelCritical, Code: "secret-rejected", Subject: Node(c.Status.ID),
			Cause: fmt.Sprintf("another node rejects the cluster secret of node %s", c.Status.ID), Remedy: Advise(raftstore.SecretAdvice)})
	}
	for _, kind := range slices.Sorted(maps.Keys(c.Secrets.Waiting)) {
		r, waiting := c.State.Rotations.Of(kind), c.Secrets.Waiting[kind]
		if len(waiting) == 0 || c.Now.Sub(time.UnixMilli(r.At)) < rotationLimit {
			continue
		}
		p := Problem{Level: LevelDegraded, Code: "rotation-waiting", Subject: Cluster(),
			Cause:    fmt.Sprintf("the rotation of %s waits for %s", kind.Title(), strings.Join(waiting, ", ")),
			Evidence: []string{"the old value may still be accepted"}, Remedy: Advise("it continues once that is resolved")}
		if !r.Force {
			p.Remedy = p.Remedy.Or("if a machine will stay down, including its servers", Cmd("CODIS.SECRET", "ROTATE", string(kind), "FORCE"))
		}
		c.add(p)
	}
	c.undoneCredentials()
}

// undoneCredentials warns about the credentials that a recovery has brought back.
func (c *collector) undoneCredentials() {
	if c.State.Recovered == nil || len(c.State.Recovered.Undone) == 0 {
		return
	}
	p := Problem{Level: LevelDegraded, Code: "credentials-rolled-back", Subject: Cluster(), Cause: "a recovery or forced promotion has brought back former credentials",
		Remedy: Advise("repeat each change; to keep a user as it is, run CODIS.USER SET with only its name")}
	for _, name := range slices.Sorted(maps.Keys(c.State.Recovered.Undone)) {
		switch user, isUser := strings.CutPrefix(name, topology.UserPrefix); {
		case !isUser:
			kind := map[bool]topology.SecretKind{true: topology.SecretCluster, false: topology.SecretServers}[name == topology.SecretCluster.Title()]
			p.Evidence, p.Remedy = append(p.Evidence, name+" had been rotated"), p.Remedy.Run(Cmd("CODIS.SECRET", "ROTATE", string(kind)))
		case c.State.Recovered.Undone[name] == "":
			p.Evidence, p.Remedy = append(p.Evidence, name+" had been deleted"), p.Remedy.Run(Cmd("CODIS.USER", "DELETE", user))
		default:
			p.Evidence = append(p.Evidence, name+" had been changed")
		}
	}
	c.add(p)
}
