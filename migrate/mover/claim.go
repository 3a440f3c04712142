package mover

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// Superseded is the error with which Config.Claim permits all writes except some, whose keys it has removed from the source. It holds
// their RESP-encoded names. The Mover skips these writes, but fails if one belongs to a large key.
type Superseded map[string]bool

func (s Superseded) Error() string { return fmt.Sprintf("%d keys already exist on the target", len(s)) }

// Has reports whether the write of a key was refused.
func (s Superseded) Has(name []byte) bool { return s[string(name)] }

// claim passes values through Config.Claim, and drops the deletions that it does not permit.
func (m *Mover) claim(ctx context.Context, v *values) error {
	if m.cfg.Claim == nil {
		return nil
	}
	var writes, deletions [][]byte
	var kept []item
	for _, it := range v.items {
		if it.value == nil && it.unfit == nil {
			deletions = append(deletions, it.name)
		} else {
			writes, kept = append(writes, it.name), append(kept, it)
		}
	}
	copies, err := m.cfg.Claim(ctx, v.db, writes, deletions)
	if superseded, ok := errors.AsType[Superseded](err); ok {
		kept, err = slices.DeleteFunc(kept, func(it item) bool { return superseded.Has(it.name) }), nil
	}
	for _, name := range copies {
		kept = append(kept, item{name: name})
	}
	v.items = kept
	return err
}

// claimTracked passes the tracked keys through Config.Claim.
func (m *Mover) claimTracked(ctx context.Context) error {
	if m.cfg.Claim == nil {
		return nil
	}
	for db, keys := range m.dirty.tracked() {
		var names [][]byte
		for _, k := range keys {
			names = append(names, bulk(k.Name))
		}
		if _, err := m.cfg.Claim(ctx, db, names, nil); err != nil {
			return err
		}
	}
	return nil
}
