package affinity

import (
	"bytes"
	"slices"
	"strings"

	"codis/raftstore/topology"
)

// Demand asks the leader for the rules that one request needs (colocate auto). Nodes exchange it as JSON.
type Demand struct {
	// Keys holds the request's first keys, as exact prefixes where possible. Family covers all its keys, and similar ones.
	Keys   []topology.KeyPrefix `json:"keys"`
	Family []topology.KeyPrefix `json:"family"`
	// Names lists all keys of the request. It is nil if they are too many or too long for a RuleExact, or include a pattern.
	Names []Key `json:"names,omitempty"`
	// Objects lists the objects that all keys belong to, the outermost first.
	Objects []Object `json:"objects,omitempty"`
	// Compound, if not nil, is an object with several prefixes. Only a leader of version 1.1 reads it.
	Compound *Object `json:"compound,omitempty"`
	// Batch is set for a batch, which gets a rule only for its object, and is otherwise split.
	Batch bool `json:"batch,omitempty"`
	// Eager is set if the request can run once its Names have one slot, while the job still moves other keys.
	Eager bool `json:"eager,omitempty"`
	// Open is set if a rule for Keys is not enough, because the request has more keys, or undeclared ones.
	Open bool `json:"open,omitempty"`
	// Script is set for a script, which is likely to use undeclared keys of the same family.
	Script bool `json:"script,omitempty"`
	// Undeclared is set if the script is known to use undeclared keys.
	Undeclared bool `json:"undeclared,omitempty"`
	// Splittable is set for a request that could run separately on each group.
	Splittable bool `json:"splittable,omitempty"`
	// Transfer is set for a RENAME or COPY that runs across groups if it gets no rule.
	Transfer bool `json:"transfer,omitempty"`
	// Shape is ignored.
	//
	// Deprecated: the leader compares Keys with its rules.
	Shape string `json:"shape,omitempty"`
	// Waiting is ignored.
	//
	// Deprecated: the leader counts the rules that it has added.
	Waiting int `json:"waiting,omitempty"`
	Origin
}

// Origin identifies a request, and what its user may access.
type Origin struct {
	Command string `json:"command"`
	Client  string `json:"client"`
	Reach   Reach  `json:"reach"`
	// ReadOnly is set if the user may not write.
	ReadOnly bool `json:"read_only,omitempty"`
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

// ownsTag reports whether a hash tag starts with one of the reach's prefixes, or appears in braces within one. Any other tag may also
// occur in the keys of other users.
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
	undeclared := u.Kind == topology.AffinityScript
	d := Demand{Origin: origin, Family: familyOfKeys(u), Names: namesOfKeys(u.Keys), Objects: objectsOf(u.Keys), Compound: compoundOf(u.Keys),
		Open: undeclared, Undeclared: undeclared, Splittable: u.Kind == topology.AffinityTransaction || u.Kind == topology.AffinityBatch}
	for _, key := range u.Keys {
		tag := topology.HashTag(key.Name)
		p := topology.KeyPrefix{DB: key.DB, Prefix: ruleText(tag)}
		if len(tag) < len(key.Name) && !origin.Reach.ownsTag(tag) {
			d.Open = true
		} else if len(p.Prefix) == len(tag) && len(tag) > 0 && !key.Prefix {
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

// BatchDemand returns the demand for a batch. ok is false unless the batch writes the parts of one object. It calls origin only then.
func (t *Transaction) BatchDemand(origin func() Origin) (d Demand, ok bool) {
	if !t.caches {
		return d, false
	}
	o := batchObjectOf(t.keys)
	if o == nil {
		return d, false
	}
	d = NewDemand(t.Use(), origin())
	d.Objects, d.Compound, d.Batch, d.Eager = []Object{*o}, nil, true, true
	return d, d.Names != nil
}

// namesOfKeys returns the value of Demand.Names.
func namesOfKeys(keys []Key) (names []Key) {
	for _, key := range keys {
		if slices.ContainsFunc(names, func(k Key) bool { return k.DB == key.DB && bytes.Equal(k.Name, key.Name) }) {
			continue
		}
		if key.Prefix || key.Name == nil || len(names) == maxPrefixes || len(key.Name) > topology.MaxExactLength || len(topology.ExactKey(key.Name)) > topology.MaxExactLength {
			return nil
		}
		names = append(names, Key{DB: key.DB, Name: bytes.Clone(key.Name)})
	}
	return names
}

// Overlaps reports whether a rule matches some of the demand's keys.
func (d Demand) Overlaps(r topology.Rule) bool {
	keys := d.Keys
	if d.Open && d.Names == nil {
		keys = d.Family
	}
	return r.Kind != topology.RuleSplit && overlap(keys, keysOf(r))
}

// Recorded returns the demands of the recorded traffic, for a cluster that is about to get its second group.
func Recorded(state *topology.State, record Record) (list []Demand) {
	for _, a := range record {
		if a.Kind != kindUnchecked && a.Kind != topology.AffinityRuled && !ignored(a, state) {
			d := Demand{Keys: a.Keys, Family: a.Keys, Open: true, Origin: Origin{Command: "recorded traffic", Reach: a.Reach}}
			if a.Separator != "" {
				d.Objects = []Object{{Prefix: a.Keys[0].Prefix, Separator: a.Separator}}
			}
			list = append(list, d)
		}
	}
	return list
}
