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
	for _, id := range slices.Sorted(maps.Keys(c.Secrets.Outdated)) {
		options := c.Secrets.Outdated[id]
		if slices.Contains(options, RetiredSecret) && !c.State.Rotations.Cluster.Running() {
			c.add(Problem{Level: LevelNotice, Code: "secret-retired", Subject: Node(id),
				Cause:    fmt.Sprintf("the configuration of node %s names a retired cluster secret", id),
				Evidence: []string{"it uses the one in its data directory, but could not rejoin after losing that directory"},
				Remedy:   Advise("copy the file named secret from its data directory to its secret-file, and reload it")})
		}
		if old := slices.DeleteFunc(slices.Clone(options), func(name string) bool { return name == RetiredSecret }); len(old) > 0 {
			c.add(Problem{Level: LevelNotice, Code: "old-password", Subject: Node(id),
				Cause:  fmt.Sprintf("node %s still accepts its %s", id, strings.Join(old, " and ")),
				Remedy: Advise("when CODIS.SECRETS shows no more use, remove it from the configuration and reload the node")})
		}
	}
}
