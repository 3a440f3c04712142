package topology

import (
	"fmt"
	"regexp"
	"strconv"
)

// RotationFormat is the first format that records rotations.
const RotationFormat Format = 7

// SecretKind names a secret that the cluster can replace with a generated one.
type SecretKind string

const (
	// SecretCluster is the secret with which nodes authenticate each other.
	SecretCluster SecretKind = "cluster"
	// SecretServers is the password of the managed servers.
	SecretServers SecretKind = "servers"
)

// Title returns the secret's name in messages.
func (k SecretKind) Title() string {
	if k == SecretCluster {
		return "the cluster secret"
	}
	return "the server password"
}

// RotationStep is the stage of a rotation. The leader verifies each step before it commits the next.
//
//	RotationAdding ─► RotationSwitching ─► RotationRetiring ─► RotationDone
//	      └────────── SecretCluster ──────────────▲
//
// The cluster secret needs no switch, because a node dials with its newest secret and falls back to the old one.
type RotationStep string

const (
	// RotationAdding makes every node or server accept both values.
	RotationAdding RotationStep = "adding"
	// RotationSwitching makes the nodes and replicas log in with the new value.
	RotationSwitching RotationStep = "switching"
	// RotationRetiring makes every node or server reject the old value.
	RotationRetiring RotationStep = "retiring"
	// RotationDone means that the rotation has finished.
	RotationDone RotationStep = "done"
)

// Rotations holds the current or last rotation of each secret.
type Rotations struct {
	Cluster Rotation `json:"cluster,omitzero"`
	Servers Rotation `json:"servers,omitzero"`
}

// Rotation is the replacement of one secret.
type Rotation struct {
	Step RotationStep `json:"step"`
	// Epoch and At, in Unix milliseconds, identify the entry that began the step.
	Epoch uint64 `json:"epoch"`
	At    int64  `json:"at"`
	// New is the generated value.
	New string `json:"new"`
	// Old is the previous server password, until the rotation is done. Each node keeps the previous cluster secret itself.
	Old string `json:"old,omitempty"`
	// Force lets the rotation finish without unreachable nodes and servers.
	Force bool `json:"force,omitempty"`
}

// Running reports whether the rotation is in progress.
func (r Rotation) Running() bool { return r.Step != "" && r.Step != RotationDone }

// Overlaps reports whether both values are valid.
func (r Rotation) Overlaps() bool { return r.Step == RotationAdding || r.Step == RotationSwitching }

// Of returns the rotation of a secret.
func (r Rotations) Of(kind SecretKind) Rotation { return *r.of(kind) }

func (r *Rotations) of(kind SecretKind) *Rotation {
	if kind == SecretCluster {
		return &r.Cluster
	}
	return &r.Servers
}

// ServerPasswords returns the passwords that managed servers must accept.
func (s *State) ServerPasswords() []string {
	if r := s.Rotations.Servers; r.Overlaps() {
		return []string{r.Old, r.New}
	}
	return []string{s.Fleet.Password}
}

// generatedSecret matches a cluster secret from NextSecret.
var generatedSecret = regexp.MustCompile(`codis-secret-([1-9][0-9]{0,8})-[A-Z2-7]{26,}`)

// NextSecret returns the successor of a cluster secret, given the result of rand.Text. It includes a generation number, from which
// a node can tell whether its configured secret is older or newer than its stored one.
func NextSecret(current, random string) string {
	_, generation := ReadSecret(current)
	return fmt.Sprintf("codis-secret-%d-%s", generation+1, random)
}

// ReadSecret returns the generated secret in text, without any padding from an editor, and its generation. Any other text is a
// secret of generation 0.
func ReadSecret(text string) (secret string, generation int) {
	match := generatedSecret.FindStringSubmatch(text)
	if match == nil {
		return text, 0
	}
	generation, _ = strconv.Atoi(match[1]) // at most nine digits
	return match[0], generation
}

// RotationBegin starts a rotation. If one is running, it can only set that rotation's Force.
type RotationBegin struct {
	Kind  SecretKind `json:"kind"`
	New   string     `json:"new"`
	Force bool       `json:"force,omitempty"`
}

func (RotationBegin) typeName() string { return "rotation-begin" }
func (RotationBegin) since() Format    { return RotationFormat }

func (b RotationBegin) describe(s *State) string {
	switch {
	case s.Rotations.Of(b.Kind).Epoch == s.Epoch:
		return "rotation of " + b.Kind.Title() + " started"
	case b.Force:
		return "rotation of " + b.Kind.Title() + " no longer waits for unreachable machines"
	}
	return ""
}

func (b RotationBegin) apply(s *State, c Command, index uint64) *Error {
	r := s.Rotations.of(b.Kind)
	switch {
	case b.Kind != SecretCluster && b.Kind != SecretServers || b.New == "" || len(b.New) > maxSecretLength:
		return refuse(CodeBadArg, "invalid rotation")
	case r.Running():
		r.Force = r.Force || b.Force
		return nil
	case b.Kind == SecretServers && s.checkStart(ActivityRotation) != nil:
		return s.checkStart(ActivityRotation)
	case b.Kind == SecretServers && s.Fleet.Password == "":
		return refuse(CodeNoServer, "the cluster has no managed servers").hint("change the password of external servers with CODIS.GROUP AUTH or backend-password")
	}
	s.settleCredential(b.Kind.Title())
	*r = Rotation{Step: RotationAdding, Epoch: index, At: c.At, New: b.New, Force: b.Force}
	if b.Kind == SecretServers {
		r.Old = s.Fleet.Password
	} else {
		s.Tokens = nil // a removed node could redeem its token again, and receive the new secret
	}
	return nil
}

// RotationAdvance moves a rotation to its next step.
type RotationAdvance struct {
	Kind SecretKind `json:"kind"`
	// Epoch is the Rotation.Epoch of the step that was verified.
	Epoch uint64 `json:"epoch"`
	// Skipped names the unreachable nodes and servers that were not verified.
	Skipped string `json:"skipped,omitempty"`
}

func (RotationAdvance) typeName() string { return "rotation-advance" }
func (RotationAdvance) since() Format    { return RotationFormat }

func (b RotationAdvance) describe(s *State) string {
	switch {
	case s.Rotations.Of(b.Kind).Running():
		return ""
	case b.Skipped != "":
		return "rotation of " + b.Kind.Title() + " done, without " + b.Skipped
	}
	return "rotation of " + b.Kind.Title() + " done"
}

func (b RotationAdvance) apply(s *State, c Command, index uint64) *Error {
	r := s.Rotations.of(b.Kind)
	switch {
	case !r.Running() || r.Epoch != b.Epoch:
		return refuse(CodeStale, "the rotation of %s has advanced", b.Kind.Title())
	case r.Step == RotationAdding && b.Kind == SecretServers:
		r.Step, s.Fleet.Password, s.Fleet.Revision = RotationSwitching, r.New, index
	case r.Overlaps():
		r.Step = RotationRetiring
	default:
		r.Step, r.Old = RotationDone, ""
	}
	r.Epoch, r.At = index, c.At
	return nil
}

// settlePasswords gives every managed group the current server password. It runs after every command, because a group may be
// added with the password that was current when the command was prepared. The groups' epochs stay, since no role changes.
func (s *State) settlePasswords() {
	if s.Rotations.Servers.Step == "" {
		return
	}
	for _, m := range s.Fleet.Servers {
		if g := s.Groups[m.Group]; m.Phase == ServerMember && g.Auth != nil && g.Auth.Password != s.Fleet.Password {
			g.Auth = &Credentials{Password: s.Fleet.Password}
			s.Groups[m.Group] = g
		}
	}
}
