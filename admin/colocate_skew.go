package admin

import (
	"context"
	"time"

	"codis/admin/internal/warning"
	"codis/migrate/keyspace"
	"codis/raftstore/period"
	"codis/raftstore/topology"
)

const (
	skewEvery = 10 * time.Second
	// skewSample is the number of keys that are sampled per group.
	skewSample = 2000
)

// WatchAutoRules measures the automatic rules until ctx is done, to report those that defeat sharding. It runs on the leader.
func (o *Ops) WatchAutoRules(ctx context.Context) {
	defer o.skew.Store(nil)
	for {
		select {
		case <-period.After(skewEvery):
			o.skew.Store(o.measureSkew(ctx, o.cfg.Store.State()))
		case <-ctx.Done():
			return
		}
	}
}

// measureSkew returns the load of the automatic rules and of the whole cluster, or nil if there are no such rules on several groups.
func (o *Ops) measureSkew(ctx context.Context, s *topology.State) *warning.Skew {
	homes, owners := map[int]bool{}, groupsWithSlots(s)
	for _, r := range s.Rules {
		if r.Auto != nil {
			homes[s.Slots[r.Slot].Group] = true
		}
	}
	if len(homes) == 0 || len(owners) < 2 {
		return nil
	}
	loads, _ := o.sample(ctx, sortedKeys(homes), func(group int) keyspace.Survey {
		survey := surveyByRule(s, group)
		survey.MaxKeys = skewSample
		return survey
	})
	usage, health := o.cfg.Usage(ctx), o.cfg.Health()
	skew := &warning.Skew{Groups: len(owners), Total: warning.Load{PerSecond: usage.Keyed}, Rules: map[string]warning.Load{}}
	for id := range owners {
		h := health[s.Groups[id].Master]
		skew.Total.Keys, skew.Total.Bytes = skew.Total.Keys+max(h.Keys, 0), skew.Total.Bytes+max(h.Memory, 0)
	}
	for i, r := range s.Rules {
		if size := loads[s.Slots[r.Slot].Group].Slots[i]; r.Auto != nil {
			skew.Rules[r.Name] = warning.Load{Keys: size.Keys, Bytes: size.Bytes, PerSecond: usage.Ruled[r.Name]}
		}
	}
	return skew
}
