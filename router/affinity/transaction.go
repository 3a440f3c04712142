package affinity

import (
	"bytes"
	"maps"
	"slices"

	"codis/raftstore/topology"
	"codis/router/command"
)

// Transaction collects the keys of a transaction, and distinguishes a batch from a transaction that needs atomicity. A batch has
// no WATCH, and only reads, sets expiring strings, changes TTLs and deletes keys.
type Transaction struct {
	keys []Key
	// reads is set by a read-only command, and caches by one that sets a string, changes a TTL or deletes a key. other is set by WATCH
	// and by any command that a batch cannot contain.
	reads, caches, other bool
	// permanent holds the strings that have been set without a TTL, and have not got one since. The value is true for SET, and false for
	// MSET.
	permanent map[permanentKey]bool
}

type permanentKey struct {
	db   int
	name string
}

// Watch adds watched keys.
func (t *Transaction) Watch(keys ...Key) { t.keys, t.other = append(t.keys, keys...), true }

// Add adds a queued command.
func (t *Transaction) Add(r *Request) {
	first := len(t.keys)
	if t.keys = r.AppendKeys(t.keys); r.listsKeys() {
		t.keys = append(t.keys, Key{DB: r.DB})
	}
	keys := t.keys[first:]
	switch name := r.Cmd.Name; {
	case r.Cmd.Policy == command.PolicyPublish, r.Cmd.RunsScript() && !r.Cmd.Flags.Has(command.FlagReadonly):
		t.other = true
	case len(keys) == 0 && !r.Cmd.Flags.Has(command.FlagWrite):
	case name == "mset", name == "set" && len(r.Args) == 3:
		for _, key := range keys {
			if t.caches = true; t.permanent == nil {
				t.permanent = map[permanentKey]bool{}
			}
			t.permanent[permanentKey{key.DB, string(key.Name)}] = name == "set"
		}
	case name == "set" && len(r.Args) == 5 && isExpiryOption(r.Args[3]),
		slices.Contains([]string{"setex", "psetex", "expire", "pexpire", "expireat", "pexpireat", "del", "unlink"}, name):
		for _, key := range keys {
			t.caches = true
			delete(t.permanent, permanentKey{key.DB, string(key.Name)})
		}
	case name == "persist":
		t.caches = true
	case r.Cmd.Flags.Has(command.FlagReadonly):
		t.reads = true
	default:
		t.other = true
	}
}

func isExpiryOption(arg []byte) bool {
	return slices.ContainsFunc([]string{"ex", "px", "exat", "pxat"}, func(name string) bool { return command.OptionIs(arg, name) })
}

// MayBeBatch reports whether the transaction is a batch, or would be one if its strings got a TTL.
func (t *Transaction) MayBeBatch() bool { return !t.other }

// Use returns the transaction's keys and kind, for a Recorder or a Demand.
func (t *Transaction) Use() Use {
	return t.useAs(t.MayBeBatch() && (t.reads || t.caches) && len(t.permanent) == 0)
}

// UseIfSplit is like Use under the setting transactions split. It classifies more transactions as batches: also those that use
// MSET without a TTL.
func (t *Transaction) UseIfSplit() Use {
	return t.useAs(!t.other && !slices.Contains(slices.Collect(maps.Values(t.permanent)), true))
}

func (t *Transaction) useAs(isBatch bool) Use {
	if isBatch {
		return Use{Kind: topology.AffinityBatch, Keys: t.keys}
	}
	return Use{Kind: topology.AffinityTransaction, Keys: t.keys}
}

// HasOneTag reports whether the application can expect the keys in one slot, so that only a RuleExact can have separated them.
func (u Use) HasOneTag(p *topology.Placement) bool {
	first := p.Tag(u.Keys[0].DB, u.Keys[0].Name)
	return !slices.ContainsFunc(u.Keys, func(k Key) bool {
		return k.Name == nil || k.DB != u.Keys[0].DB || !bytes.Equal(p.Tag(k.DB, k.Name), first)
	})
}

// HasExactRule reports whether a RuleExact places one of the keys.
func (u Use) HasExactRule(p *topology.Placement) bool {
	return p.HasExact() && slices.ContainsFunc(u.Keys, func(k Key) bool {
		_, by := p.Locate(k.DB, k.Name)
		return by != nil && by.Kind == topology.RuleExact
	})
}

// Splits reports whether a RuleSplit matches each of the keys.
func (u Use) Splits(p *topology.Placement) bool {
	return !slices.ContainsFunc(u.Keys, func(k Key) bool { return !p.Splits(k.DB, k.Name) })
}
