package affinity

import (
	"bytes"
	"slices"

	"codis/raftstore/topology"
)

const (
	// manySiblings is the number of sibling prefixes at which they are replaced by their common parent.
	manySiblings = 4
	// maxPrefixes limits the prefixes of one entry, and maxOfKind limits the total over all entries of a kind.
	maxPrefixes = 32
	maxOfKind   = 2 * topology.MaxDatabases
	maxScripts  = 3
)

// Record lists the sets of keys that are used together. It is immutable. Overlapping entries of one kind are merged, but entries
// that span databases are kept apart from the rest, because there may be no rule that can co-locate their keys. A Record bounds its
// size by widening prefixes, so it never loses an observation.
type Record []topology.Affinity

// Has reports whether the record already covers an observation. It does not allocate.
func (r Record) Has(u Use) bool {
	spans := slices.ContainsFunc(u.Keys, func(k Key) bool { return k.DB != u.Keys[0].DB })
	return slices.ContainsFunc(r, func(a topology.Affinity) bool {
		return a.Kind == u.Kind && spansDatabases(a.Keys) == spans && coversKeys(a.Keys, u.Keys) && (u.Script == "" || names(a, u.Script)) &&
			(a.Separator == "" || inOneObject(u.Keys, a.Keys[0].Prefix, a.Separator))
	})
}

// inOneObject reports whether keys with a prefix have the same ID.
func inOneObject(keys []Key, prefix, separator string) bool {
	first, _ := idOf(topology.HashTag(keys[0].Name), prefix, separator)
	return !slices.ContainsFunc(keys, func(k Key) bool {
		id, _ := idOf(topology.HashTag(k.Name), prefix, separator)
		return !bytes.Equal(id, first)
	})
}

// spansDatabases reports whether sorted prefixes are in several databases.
func spansDatabases(keys []topology.KeyPrefix) bool {
	return len(keys) > 0 && keys[0].DB != keys[len(keys)-1].DB
}

func sameClass(a, b topology.Affinity) bool {
	return a.Kind == b.Kind && a.Separator == b.Separator && spansDatabases(a.Keys) == spansDatabases(b.Keys)
}

func names(a topology.Affinity, scripts ...string) bool {
	return len(a.Scripts) >= maxScripts || !slices.ContainsFunc(scripts, func(s string) bool { return !slices.Contains(a.Scripts, s) })
}

func (r Record) includes(b topology.Affinity) bool {
	return slices.ContainsFunc(r, func(a topology.Affinity) bool {
		return sameClass(a, b) && coversAll(a.Keys, b.Keys) && names(a, b.Scripts...)
	})
}

// With returns the record extended by an observation.
func (r Record) With(u Use) Record {
	if r.Has(u) {
		return r
	}
	return r.Merge(Record{u.entry()})
}

func (u Use) entry() topology.Affinity {
	a := topology.Affinity{Kind: u.Kind, Keys: generalize(u.Keys)}
	if u.Script != "" {
		a.Scripts = []string{u.Script}
	}
	return a
}

// Merge returns the union of two records.
func (r Record) Merge(other Record) Record {
	for _, a := range other {
		if !r.includes(a) {
			for r = slices.Clone(r).insert(a); ; {
				wider, ok := r.widened(a.Kind)
				if !ok {
					break
				}
				r = r.insert(wider)
			}
		}
	}
	return r
}

// insert adds an entry, merged with all entries that it overlaps. It modifies r.
func (r Record) insert(a topology.Affinity) Record {
	r = slices.DeleteFunc(r, func(b topology.Affinity) bool {
		joins := sameClass(a, b) && overlap(a.Keys, b.Keys)
		if joins {
			a.Keys, a.Scripts = minimal(slices.Concat(a.Keys, b.Keys)), joinScripts(b.Scripts, a.Scripts)
			a.Reach = Reach(a.Reach).join(b.Reach, a.Keys)
		}
		return joins
	})
	return append(r, a)
}

func joinScripts(a, b []string) []string {
	all := slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
	return all[:min(len(all), maxScripts)]
}

// widened returns a wider version of an entry that has too many prefixes or siblings, if there is one. Only the size limits widen an
// entry beyond its reach.
func (r Record) widened(kind topology.AffinityKind) (wider topology.Affinity, ok bool) {
	up := func(p topology.KeyPrefix) topology.KeyPrefix {
		return topology.KeyPrefix{DB: p.DB, Prefix: parent(p.Prefix)}
	}
	r = slices.DeleteFunc(slices.Clone(r), func(a topology.Affinity) bool { return a.Kind != kind })
	siblings, total := map[topology.KeyPrefix]int{}, 0
	for _, a := range r {
		for _, p := range a.Keys {
			siblings[up(p)]++
			total++
		}
	}
	for _, a := range slices.Backward(r) {
		a.Keys = slices.Clone(a.Keys)
		for i, p := range a.Keys {
			q := up(p)
			alike := q.Prefix != "" && a.Separator == "" && siblings[q] >= manySiblings && Reach(a.Reach).includes(q.Prefix)
			if q != p && (alike || total > maxOfKind || len(a.Keys) > maxPrefixes) {
				if a.Keys[i], ok = q, true; q.Prefix == "" {
					a.Separator = ""
				}
			}
		}
		if ok {
			a.Keys = minimal(a.Keys)
			return a, true
		}
	}
	return wider, false
}
