package topology

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Recovered tracks which credentials a recovery may have brought back. A credential is named as in Fingerprints.
type Recovered struct {
	// Cluster and Epoch identify the state that was recovered.
	Cluster string `json:"cluster"`
	Epoch   uint64 `json:"epoch"`
	// Base holds that state's fingerprints, except those of credentials that an operator has settled since.
	Base map[string]string `json:"base,omitempty"`
	// Undone holds the fingerprints that a later state had instead. It is empty for a user that had been deleted.
	Undone map[string]string `json:"undone,omitempty"`
}

// UserPrefix starts the name of a user's credential.
const UserPrefix = "user "

// Fingerprints returns a digest of each credential. Their names are UserPrefix and a user's name, or the Title of a secret.
func (s *State) Fingerprints() map[string]string {
	all := map[string]string{SecretCluster.Title(): s.Rotations.Cluster.New, SecretServers.Title(): s.Rotations.Servers.New}
	for name, rules := range s.Users {
		all[UserPrefix+name] = rules
	}
	for name, value := range all {
		sum := sha256.Sum256([]byte("codis fingerprint " + value))
		all[name] = hex.EncodeToString(sum[:8])
	}
	return all
}

// recoveredFrom returns the record for a recovery of a state.
func recoveredFrom(s *State) *Recovered {
	r := &Recovered{Cluster: s.ClusterID, Epoch: s.Epoch, Base: s.Fingerprints()}
	if s.Recovered != nil {
		r.Undone = s.Recovered.Undone
	}
	return r
}

// IsUndone reports whether a recovery has undone a change to a credential.
func (r *Recovered) IsUndone(name string) bool {
	if r == nil {
		return false
	}
	_, undone := r.Undone[name]
	return undone
}

// settleCredential records that an operator has rotated, deleted or confirmed a credential, or repeated its lost change.
func (s *State) settleCredential(name string) {
	if s.Recovered != nil {
		r := *s.Recovered
		r.Base, r.Undone = maps.Clone(r.Base), maps.Clone(r.Undone)
		delete(r.Base, name)
		delete(r.Undone, name)
		s.Recovered = &r
	}
}

// FormerState is what a node knew about credentials before it rejoined a recovered cluster.
type FormerState struct {
	Cluster      string            `json:"cluster"`
	Epoch        uint64            `json:"epoch"`
	Fingerprints map[string]string `json:"fingerprints"`
}

func (FormerState) typeName() string { return "former-state" }
func (FormerState) since() Format    { return FencingFormat }

// Undone returns the credentials that the former state had changed, and that s does not list as undone yet.
func (b FormerState) Undone(s *State) []string {
	r := s.Recovered
	if r == nil || b.Cluster != r.Cluster || b.Epoch <= r.Epoch {
		return nil
	}
	current := s.Fingerprints()
	return slices.DeleteFunc(slices.Collect(maps.Keys(r.Base)), func(name string) bool {
		return r.IsUndone(name) || b.Fingerprints[name] == r.Base[name] || b.Fingerprints[name] == current[name]
	})
}

func (FormerState) describe(s *State) string {
	return fmt.Sprintf("a returning node shows that the recovery has undone changes to: %s", strings.Join(slices.Sorted(maps.Keys(s.Recovered.Undone)), ", "))
}

func (b FormerState) apply(s *State, _ Command, _ uint64) *Error {
	names := b.Undone(s)
	if len(names) == 0 {
		return refuse(CodeStale, "the former state has no other credentials")
	}
	r := *s.Recovered
	r.Undone = map[string]string{}
	maps.Copy(r.Undone, s.Recovered.Undone)
	for _, name := range names {
		r.Undone[name] = b.Fingerprints[name]
	}
	s.Recovered = &r
	return nil
}
