package migrate

import (
	"slices"
	"sync"

	"codis/raftstore/topology"
)

// Expedite makes the job of a rule for objects move a key before the others, until done is called. Such a job has a batch for each pair
// of groups, and a waiting client needs only a few of them.
func (c *Controller) Expedite(db int, key []byte) (done func()) {
	a, own := &c.awaited, &awaitedKey{db, key}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.keys = append(a.keys, own)
	return func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.keys = slices.DeleteFunc(a.keys, func(k *awaitedKey) bool { return k == own })
	}
}

// awaited tracks the calls of Expedite.
type awaited struct {
	mu   sync.Mutex
	keys []*awaitedKey
}

type awaitedKey struct {
	db   int
	name []byte
}

// tasks returns the moves that the keys are waiting for.
func (a *awaited) tasks(s *topology.State) map[taskKey]bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	urgent := map[taskKey]bool{}
	for _, j := range s.RuleJobs() {
		if r, _ := s.Rule(j.Rule); r.Kind != topology.RuleObject || len(a.keys) == 0 {
			continue
		}
		now, target := s.Placement(), s.RuleTargets(j)
		for _, k := range a.keys {
			if from, slot := s.Slots[now.Slot(k.db, k.name)].Group, target(k.db, k.name); slot >= 0 && s.Slots[slot].Group != from {
				urgent[taskKey{step: stepMove, job: j.ID, from: from, to: s.Slots[slot].Group}] = true
			}
		}
	}
	return urgent
}
