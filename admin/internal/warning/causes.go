package warning

import (
	"cmp"
	"slices"

	"codis/raftstore/topology"
)

// Ref identifies a problem.
type Ref struct {
	Code    string  `json:"code"`
	Subject Subject `json:"subject"`
}

func (w Warning) ref() Ref { return Ref{w.Code, w.Subject} }

// String returns a name such as "disk of node n2".
func (r Ref) String() string {
	if r.Subject.ID == "" {
		return r.Code
	}
	return r.Code + " of " + r.Subject.Kind + " " + r.Subject.ID
}

// reach is how far the effects of a problem extend.
type reach int

const (
	// sameServer covers one server and, if that is a master, its group.
	sameServer reach = iota
	// sameDisk covers a node and its managed servers, which share its directory.
	sameDisk
	everywhere
)

var diskEffects = []string{"disk-failing", "disk", "supervisor", "refused", "save-failing", "server-failed", "server-crashing", "server-down",
	"role-not-persisted", "step-failing", "sync-failing", "journal-short", "no-lease", "node-behind"}

// causes lists the problems that explain others. If several explain the same one, the first wins.
var causes = []struct {
	code    string
	reach   reach
	effects []string
}{
	{"disk-failing", sameDisk, diskEffects},
	{"disk", sameDisk, diskEffects},
	{"no-leader", everywhere, []string{"no-lease"}},
	{"disk-slow", sameServer, []string{"server-busy"}},
	{"server-stalls", sameServer, []string{"server-busy"}},
	{"server-crashing", sameServer, []string{"server-failed", "server-down", "server-loading"}},
	{"server-failed", sameServer, []string{"server-down"}},
	{"colocation-full", sameServer, []string{"memory-full", "memory-high", "mass-eviction"}},
}

// of returns a value that is equal for all subjects within reach of each other.
func (r reach) of(s *topology.State, w Warning) Subject {
	at := w.Subject
	if at.Kind == "group" {
		at = Server(s.Groups[w.Group].Master)
	}
	if r == everywhere {
		return Cluster()
	}
	if node := ManagerOf(s, at.ID); r == sameDisk && node != "" {
		return Node(node)
	}
	return at
}

// Link sets CausedBy in each warning that another one explains. A warning that already has a cause is not used as the cause of others.
func Link(s *topology.State, list []Warning) {
	for i := range list {
		list[i].CausedBy = Ref{}
	}
	isFree := func(w Warning) bool { return w.CausedBy == Ref{} && w.Machine == "" && w.Remedy != nil }
	for _, rule := range causes {
		for i := range list {
			cause := list[i]
			if cause.Code != rule.code || !isFree(cause) {
				continue
			}
			for j, w := range list {
				isPossibleEffect := isFree(w) && w.ref() != cause.ref() && slices.Contains(rule.effects, w.Code)
				if isPossibleEffect && rule.reach.of(s, w) == rule.reach.of(s, cause) {
					list[j].CausedBy = cause.ref()
				}
			}
		}
	}
}

// Incident is a problem together with its effects. Its level is the highest of all of them, and its remedy includes the effects' commands.
type Incident struct {
	Warning
	Effects []Warning
}

// ByCause returns one Incident for each cause. The input must be sorted and linked, and the result is sorted too.
func ByCause(warnings []Warning) (list []Incident) {
	for _, w := range ByMachine(warnings) {
		if w.CausedBy != (Ref{}) {
			continue
		}
		one := Incident{Warning: w}
		for _, effect := range warnings {
			if effect.CausedBy == w.ref() {
				one.add(effect)
			}
		}
		list = append(list, one)
	}
	slices.SortStableFunc(list, func(a, b Incident) int { return cmp.Compare(b.Level.rank(), a.Level.rank()) })
	return list
}

func (in *Incident) add(effect Warning) {
	if in.Effects = append(in.Effects, effect); effect.Level.rank() > in.Level.rank() {
		in.Level = effect.Level
	}
	remedy := *in.Remedy
	remedy.Commands, remedy.Alternatives = union(remedy.Commands, effect.Remedy.Commands), slices.Clone(remedy.Alternatives)
	for _, a := range effect.Remedy.Alternatives {
		if len(union(remedy.Commands, a.Commands)) > len(remedy.Commands) {
			remedy.addAlternative(a)
		}
	}
	in.Remedy = &remedy
}

// union appends to commands each element of more that is not already present. It does not modify its arguments.
func union(commands, more []Command) []Command {
	for _, c := range more {
		if !slices.ContainsFunc(commands, func(other Command) bool { return slices.Equal(other, c) }) {
			commands = append(slices.Clip(commands), c)
		}
	}
	return commands
}
