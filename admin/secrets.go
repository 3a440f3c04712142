package admin

import (
	"context"
	"crypto/rand"
	"strings"

	"codis/admin/internal/operation"
	"codis/admin/internal/rotation"
	"codis/admin/internal/warning"
	"codis/raftstore/topology"
)

func secretOperations() []Operation {
	return []Operation{{
		Name: "CODIS.SECRETS", HTTP: "secrets GET /secrets", Admin: true, Leader: true, Do: operation.Read((*Ops).secrets),
		Help:     "Show the rotations of secrets, and whether old passwords are still used",
		About:    "It never shows a secret.",
		Examples: []string{"codis secrets", "codis secrets --watch"},
	}, {
		Name: "CODIS.SECRET", Sub: "ROTATE", HTTP: "rotateSecret POST /secrets/{name}/rotate", Admin: true, Do: operation.Change((*Ops).secretRotate),
		Help: "Replace the cluster secret or the password of the managed servers with a generated one",
		About: "The new value is added everywhere and verified before the old one is retired, so clients are not affected.\n" +
			"The rotation waits for unreachable machines. Repeat the command to follow one that is in progress.",
		Examples: []string{"codis secret rotate cluster", "codis secret rotate servers", "codis secret rotate cluster --force"},
	}}
}

// SecretSources connects the operations on secrets to a node. Its zero value describes a node that cannot rotate.
type SecretSources struct {
	Rotator *rotation.Rotator
	// NextClusterSecret is raftstore.Store.NextSecret.
	NextClusterSecret func(random string) string
	// Outdated returns the names of each node's options that hold a retired or old secret, by node ID. It must not block.
	Outdated func() map[string][]string
	// Nodes queries all nodes, and omits those that do not reply.
	Nodes func(context.Context) []NodeSecrets
}

// Secrets is the result of CODIS.SECRETS.
type Secrets struct {
	operation.Named
	Live      bool              `json:"live" doc:"Whether the leader replied; only it knows what a rotation waits for"`
	Rotations List[Rotation]    `json:"rotations"`
	Nodes     List[NodeSecrets] `json:"nodes"`
}

// Rotation is the current or last rotation of a secret.
type Rotation struct {
	operation.Named
	Name    string       `json:"name" enum:"cluster,servers"`
	Step    Text         `json:"step" enum:"adding,switching,retiring,done" doc:"Null if the secret was never rotated"`
	Epoch   uint64       `json:"epoch" doc:"Topology epoch at which the step began"`
	At      *int64       `json:"at" doc:"When the step began, in Unix milliseconds"`
	Waiting List[string] `json:"waiting" doc:"What keeps the step from completing"`
}

// NodeSecrets describes the outdated secrets in a node's configuration.
type NodeSecrets struct {
	operation.Named
	Node          string            `json:"node"`
	Replied       bool              `json:"replied" doc:"If false, the other fields are unknown"`
	RetiredSecret bool              `json:"retired_secret" doc:"Whether its configuration names a cluster secret from before the last rotation"`
	OldPasswords  List[OldPassword] `json:"old_passwords"`
}

// OldPassword is the use of a password that a node accepts besides the current one.
type OldPassword struct {
	operation.Named
	User        string `json:"user" enum:"default,admin"`
	Connections int    `json:"connections" doc:"Open connections and dashboard sessions that logged in with it, even before it was replaced"`
	Logins      int    `json:"logins" doc:"Logins since it was replaced, or since the node started"`
	LastLogin   *int64 `json:"last_login" doc:"Unix milliseconds"`
	Client      Text   `json:"client" doc:"Address of the last login"`
}

func (o *Ops) secrets(ctx context.Context, _ Caller, _ none) (Secrets, error) {
	all := Secrets{Live: o.cfg.Store.IsLeader()}
	replies := map[string]NodeSecrets{}
	if o.cfg.Secrets.Nodes != nil {
		for _, n := range o.cfg.Secrets.Nodes(ctx) {
			replies[n.Node] = n
		}
	}
	for _, id := range sortedKeys(o.cfg.Store.State().Nodes) {
		n := replies[id]
		n.Node = id
		all.Nodes = append(all.Nodes, n)
	}
	all.Rotations = List[Rotation]{o.rotation(topology.SecretCluster), o.rotation(topology.SecretServers)}
	return all, nil
}

func (o *Ops) rotation(kind topology.SecretKind) Rotation {
	r := o.cfg.Store.State().Rotations.Of(kind)
	row := Rotation{Name: string(kind), Step: Text(r.Step), Epoch: r.Epoch, At: orNull(r.At)}
	for _, obstacle := range o.obstacles(kind) {
		row.Waiting = append(row.Waiting, obstacle.String())
	}
	return row
}

func (o *Ops) obstacles(kind topology.SecretKind) []rotation.Obstacle {
	if o.cfg.Secrets.Rotator == nil || !o.cfg.Store.State().Rotations.Of(kind).Running() {
		return nil
	}
	return o.cfg.Secrets.Rotator.Waiting(kind)
}

// SecretName is "cluster" or "servers".
type SecretName string

// ParseArg implements the parsing of a command argument. Its error omits the argument, which might be a secret.
func (n *SecretName) ParseArg(arg string) error {
	kind := topology.SecretKind(strings.ToLower(arg))
	if kind != topology.SecretCluster && kind != topology.SecretServers {
		return operation.BadArg("expected cluster or servers; for the client and admin passwords, see codis docs rotation")
	}
	*n = SecretName(kind)
	return nil
}

type secretRotation struct {
	Name  SecretName `syntax:"cluster|servers" json:"name" doc:"Secret to replace: cluster or servers"`
	Force bool       `syntax:"[FORCE]" json:"force" doc:"Finish without unreachable machines. A node that misses the cluster secret is locked out until you give it the new one"`
}

func (o *Ops) secretRotate(ctx context.Context, who Caller, r secretRotation) (Rotation, error) {
	begin := topology.RotationBegin{Kind: topology.SecretKind(r.Name), New: rand.Text(), Force: r.Force}
	if begin.Kind == topology.SecretCluster {
		if !o.cfg.PeerSecret || o.cfg.Secrets.NextClusterSecret == nil {
			return Rotation{}, operation.BadArg("this single-machine cluster has no secret")
		}
		begin.New = o.cfg.Secrets.NextClusterSecret(begin.New)
	} else if addrs := rotation.External(o.cfg.Store.State()); len(addrs) > 0 {
		return Rotation{}, operation.Refuse(topology.CodeBusy, "detach it first", "server %s is an external server in a managed group, and would keep the old password", addrs[0])
	}
	if err := o.propose(ctx, who, begin); err != nil {
		return Rotation{}, err
	}
	return o.rotation(begin.Kind), nil
}

func (o *Ops) secretObservation() warning.Secrets {
	seen := warning.Secrets{Waiting: map[topology.SecretKind][]string{}}
	if o.cfg.Secrets.Outdated != nil {
		seen.Outdated = o.cfg.Secrets.Outdated()
	}
	for _, kind := range []topology.SecretKind{topology.SecretCluster, topology.SecretServers} {
		seen.Waiting[kind] = o.rotation(kind).Waiting
	}
	return seen
}
