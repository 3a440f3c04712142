package backup

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"codis/migrate/fence"
	"codis/raftstore/topology"
)

// ownership decides which keys in a group's former data are restored: those whose slot the group owned at that time. It remembers the
// keys that it finds in any other group. It is safe for concurrent use.
type ownership struct {
	// owners holds the group of each slot under placement. It is nil for a kept copy, all of whose keys are accepted.
	owners    []int
	placement *topology.Placement

	mu sync.Mutex
	// existed holds the keys that claim has accepted, by database.
	existed map[int]keySet
	// foreign maps each key that was found outside its owner to the group that had it, or to 0 if several did.
	foreign map[dbKey]int
	// adopted, if not nil, holds the only keys that claim still accepts, each with the group to take it from.
	adopted map[dbKey]int
}

type dbKey struct {
	db   int
	name string
}

func (k dbKey) compare(o dbKey) int { return cmp.Or(k.db-o.db, cmp.Compare(k.name, o.name)) }

// claim reports whether a key in a group's data was visible to clients, and has not been claimed before. During a migration, another
// group has copies.
func (o *ownership) claim(group, db int, key []byte) bool {
	if fence.IsReserved(key) {
		return false
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.existed == nil {
		o.existed, o.foreign = map[int]keySet{}, map[dbKey]int{}
	}
	switch {
	case o.adopted != nil && o.adopted[dbKey{db, string(key)}] != group:
		return false
	case o.adopted == nil && o.owners != nil && o.owners[o.placement.Slot(db, key)] != group:
		name := dbKey{db, string(key)}
		if other, seen := o.foreign[name]; seen && other != group {
			group = 0
		}
		o.foreign[name] = group
		return false
	case o.existed[db] == nil:
		o.existed[db] = keySet{}
	}
	return o.existed[db].add(key)
}

// stranded returns the keys that existed only outside their own group, as those of an unchecked script do. All parts must have been read.
func (o *ownership) stranded() map[dbKey]int {
	maps.DeleteFunc(o.foreign, func(k dbKey, _ int) bool { return o.existed[k.db].has([]byte(k.name)) })
	return o.foreign
}

// adopt selects the stranded keys that had no co-location rule at the time, but have one now. Afterwards claim accepts only these keys.
// adopt returns the groups whose data contains them.
func (o *ownership) adopt(now *topology.Placement) (groups []int) {
	o.adopted = map[dbKey]int{}
	for key, group := range o.stranded() {
		_, then := o.placement.Locate(key.db, []byte(key.name))
		if _, rule := now.Locate(key.db, []byte(key.name)); rule != nil && then == nil && group != 0 {
			o.adopted[key] = group
		}
	}
	return slices.Compact(slices.Sorted(maps.Values(o.adopted)))
}

// warning describes the stranded keys, or returns "".
func (o *ownership) warning() string {
	var keys Keys
	for _, key := range slices.SortedFunc(maps.Keys(o.stranded()), dbKey.compare) {
		keys.add(key.db, []byte(key.name))
	}
	if keys.Count == 0 {
		return ""
	}
	return fmt.Sprintf("warning: %d keys are left out, such as %s: they were on a server that did not own them, as the undeclared keys of a script can be; "+
		"codis rewind restores them once they have a co-location rule", keys.Count, strings.Join(keys.Examples, ", "))
}
