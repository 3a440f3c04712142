package mover

import "context"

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
