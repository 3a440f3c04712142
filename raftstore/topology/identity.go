package topology

import (
	"slices"
	"strconv"
	"strings"
)

// IdentityFormat is the first format in which each group's data carries a label.
const IdentityFormat Format = 7

// Label returns the marker that is stored with a group's data to identify its cluster and group. The label is unchanged by a quorum
// recovery, and differs for a later group with the same ID.
func (s *State) Label(group int) string {
	label := NormalizeLabel(s.ClusterID + "/" + strconv.Itoa(group))
	if created := s.Groups[group].Created; created != 0 {
		label += "@" + strconv.FormatUint(created, 10)
	}
	return label
}

// SplitLabel returns the cluster ID and the group ID in a label.
func SplitLabel(label string) (cluster string, group int) {
	cluster, rest, _ := strings.Cut(NormalizeLabel(label), "/")
	rest, _, _ = strings.Cut(rest, "@")
	group, _ = strconv.Atoi(rest) // 0 if malformed
	return cluster, group
}

// OwnsLabel reports whether a label names a present or former group of this cluster.
func (s *State) OwnsLabel(label string) bool {
	cluster, _ := SplitLabel(label)
	own, _ := SplitLabel(s.Label(0))
	return cluster == own
}

// identityEpoch returns epoch, or 0 if the cluster's format predates IdentityFormat, since older nodes would not store the value.
func (s *State) identityEpoch(epoch uint64) uint64 {
	if s.Format < IdentityFormat {
		return 0
	}
	return epoch
}

// NormalizeLabel removes the suffix that a quorum recovery appends to the cluster ID.
func NormalizeLabel(label string) string {
	cluster, group, valid := strings.Cut(label, "/")
	if at := strings.LastIndex(cluster, "-r"); valid && at >= 0 {
		if _, err := strconv.ParseUint(cluster[at+2:], 10, 32); err == nil {
			return cluster[:at] + "/" + group
		}
	}
	return label
}

// Identity records exceptions to the label check: a restarted server must normally have either its group's label or no keys.
type Identity struct {
	// Pending lists the servers whose data files may lack the label, because the files predate it or the server evicts keys.
	Pending []string `json:"pending,omitempty"`
	// Former is the label that the data had before it was imported or restored. Pending servers may still have it.
	Former string `json:"former,omitempty"`
}

// Equal reports whether both are nil or list the same exceptions.
func (id *Identity) Equal(other *Identity) bool {
	if id == nil || other == nil {
		return id == other
	}
	return id.Former == other.Former && slices.Equal(id.Pending, other.Pending)
}

// GroupIdentity replaces a group's Identity. It leaves the group's epoch unchanged.
type GroupIdentity struct {
	Group    int      `json:"group"`
	Identity Identity `json:"identity"`
}

func (GroupIdentity) typeName() string       { return "group-identity" }
func (GroupIdentity) since() Format          { return IdentityFormat }
func (GroupIdentity) describe(*State) string { return "" }

func (b GroupIdentity) apply(s *State, c Command, _ uint64) *Error {
	group, err := s.group(b.Group, c)
	if err != nil {
		return err
	}
	if len(b.Identity.Pending) > MaxServers {
		return refuse(CodeBadArg, "a group has at most %d servers", MaxServers)
	}
	group.Identity = &Identity{Pending: append([]string(nil), b.Identity.Pending...), Former: clip(b.Identity.Former)}
	s.Groups[group.ID] = group
	return nil
}
