package migrate

import (
	"context"
	"errors"
	"slices"

	"codis/migrate/pipeline"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// searchIndexes checks that the target has the source's search indexes. Index definitions are not keys, except in RediSearch 1, so
// they are not migrated.
func (i *inspection) searchIndexes(ctx context.Context, from, to *pipeline.Conn) error {
	if len(i.from.Modules) == 0 {
		return nil
	}
	placement, moving := i.state.Placement(), slotsOf(i.pair.moves)
	job := i.pair.job
	rule, _ := i.state.Rule(job.Rule)
	for db := range i.from.Keys {
		slot, whole := placement.DatabaseSlot(db)
		moves, together := !whole || moving[slot], whole
		if job.Rule != "" { // a rule job migrates matching keys, not slots
			moves = rule.DB == nil && !whole || rule.DB != nil && *rule.DB == db
			together = job.Kind == topology.JobColocate && len(rule.Prefixes) == 0
		}
		if !moves {
			continue
		}
		if !together && slices.Contains(i.from.Modules, "ft") {
			i.add("indexes", ResultWarn, "%s has RediSearch 1, whose indexes break if their keys are separated; if database %d has one, it needs the rule CODIS.COLOCATE ADD search%d DB %d", from.Addr(), db, db, db)
		}
		have, err := listIndexes(ctx, from, db)
		if err != nil {
			return err
		}
		present, err := listIndexes(ctx, to, db)
		if err != nil {
			return err
		}
		if missing := slices.DeleteFunc(have, func(name string) bool { return slices.Contains(present, name) }); len(missing) > 0 {
			i.add("indexes", ResultFail, "%s lacks the search indexes %q of database %d; run their FT.CREATE directly on that server, or drop them", to.Addr(), missing, db)
		}
	}
	return nil
}

func listIndexes(ctx context.Context, c *pipeline.Conn, db int) ([]string, error) {
	var list resp.Reply
	err := c.Select(ctx, db)
	if err == nil {
		list, err = c.One(ctx, "FT._LIST")
	}
	if refusal := (*resp.ServerError)(nil); errors.As(err, &refusal) && (refusal.Code == "ERR" || refusal.UnknownCommand()) {
		return nil, nil // no search module, or no such database
	}
	return list.Strings(), err
}
