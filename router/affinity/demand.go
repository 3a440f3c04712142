package affinity

import (
	"slices"
	"strings"

	"codis/raftstore/topology"
)

// Demand asks the leader for the rules that one request needs (colocate auto). Nodes exchange it as JSON.
type Demand struct {
	// Keys holds the request's first keys, as exact prefixes where possible. Family covers all its keys, and similar ones.
	Keys   []topology.KeyPrefix `json:"keys"`
	Family []topology.KeyPrefix `json:"family"`
	// Open is set if a rule for Keys is not enough, because the request has more keys, patterns or undeclared keys.
	Open bool `json:"open,omitempty"`
	// Script is set for a script, which is likely to use undeclared keys of the same family.
	Script bool `json:"script,omitempty"`
	// Undeclared is set if it is known to.
	Undeclared bool `json:"undeclared,omitempty"`
	// Shape is what follows the first segment of the first key, up to an ID. It is empty if that is only delimiters.
	Shape string `json:"shape,omitempty"`
	// Waiting counts other requests of the family that have no rule yet.
	Waiting int `json:"waiting,omitempty"`
	Origin
}

// Origin identifies a request, and what its user may access.
type Origin struct {
	Command string `json:"command"`
	Client  string `json:"client"`
	Reach   Reach  `json:"reach"`
}

// Reach lists the prefixes under which a user may access every key. It is nil for a user who may access all keys.
type Reach []string

// includes reports whether a prefix stays within the reach.
func (r Reach) includes(prefix string) bool {
	return r == nil || slices.ContainsFunc(r, func(own string) bool { return strings.HasPrefix(prefix, own) })
}

// join returns the union of two reaches, without the prefixes that include none of the keys.
func (r Reach) join(other Reach, keys []topology.KeyPrefix) Reach {
	if r == nil || other == nil {
		return nil
	}
	all := Reach{}
	for _, own := range slices.Concat(r, other) {
		if !slices.Contains(all, own) && slices.ContainsFunc(keys, func(p topology.KeyPrefix) bool { return strings.HasPrefix(p.Prefix, own) }) {
			all = append(all, own)
		}
	}
	return all
}

// ownsTag reports whether a hash tag is within the reach, or is spelled out in it. Otherwise the keys of others may have that tag.
func (r Reach) ownsTag(tag []byte) bool {
	return r.includes(string(tag)) || slices.ContainsFunc(r, func(own string) bool { return strings.Contains(own, "{"+string(tag)+"}") })
}

// clip returns the parts of the prefixes that are within the reach.
func (r Reach) clip(prefixes []topology.KeyPrefix) (within []topology.KeyPrefix) {
	for _, p := range prefixes {
		if r.includes(p.Prefix) {
			within = append(within, p)
			continue
		}
		for _, own := range r {
			if strings.HasPrefix(own, p.Prefix) && printable([]byte(own)) == own {
				within = append(within, topology.KeyPrefix{DB: p.DB, Prefix: own})
			}
		}
	}
	return minimal(within)
}

// NewDemand returns the demand for a use. It does not retain the key names.
func NewDemand(u Use, origin Origin) Demand {
	d := Demand{Origin: origin, Family: Record(nil).With(u)[0].Keys, Open: u.Kind == topology.AffinityScript, Undeclared: u.Kind == topology.AffinityScript}
	first := stem(printable(topology.HashTag(u.Keys[0].Name)))
	if shape := first[len(firstSegment(first)):]; strings.TrimFunc(shape, isDelimiter) != "" {
		d.Shape = shape
	}
	for _, key := range u.Keys {
		tag := topology.HashTag(key.Name)
		p := topology.KeyPrefix{DB: key.DB, Prefix: printable(tag)}
		if len(tag) == 0 || len(tag) < len(key.Name) && !origin.Reach.ownsTag(tag) {
			d.Open = true
		} else if len(p.Prefix) == len(tag) {
			p.Prefix += topology.Exact
		}
		if !slices.Contains(d.Keys, p) {
			if len(d.Keys) == maxPrefixes {
				d.Open = true
				break
			}
			d.Keys = append(d.Keys, p)
		}
	}
	d.Keys = minimal(d.Keys)
	return d
}

// Recorded returns the demands of the recorded traffic, for a cluster that is about to get its second group.
func Recorded(state *topology.State, record Record) (list []Demand) {
	for _, a := range record {
		if a.Kind != kindUnchecked && a.Kind != topology.AffinityRuled && !ignored(a, state.Settings) {
			list = append(list, Demand{Keys: a.Keys, Family: a.Keys, Open: true, Origin: Origin{Command: "recorded traffic", Reach: a.Reach}})
		}
	}
	return list
}
