package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	"codis/admin/internal/operation"
	"codis/migrate/keyspace"
	"codis/router"
)

func requestOperations() []Operation {
	return []Operation{{
		Name: "CODIS.TOP", HTTP: "top GET /top", Takes: TakesKeys, Do: operation.Read((*Ops).top),
		Help: "Show which clients and keys cause the load and use the memory",
		About: "Covers all nodes: the requests that blocked a server, the load by user, client, key prefix and slot, and the\n" +
			"memory by prefix. Sampling the memory takes a few seconds.",
		Examples: []string{"codis top", "codis top --json"},
	}, {
		Name: "CODIS.REQUESTS", HTTP: "requests GET /requests", Do: operation.Read((*Ops).requests),
		Help: "Show command statistics, hot keys and slow requests",
		About: "Covers all nodes. Commands are from the last few seconds, sorted by time spent. Hot keys are sampled over the last\n" +
			"minute. Slow requests exceeded the setting slowlog-log-slower-than; SLOWLOG GET shows a single node's.",
		Examples: []string{"codis requests", "codis requests --json"},
	}, {
		Name: "CODIS.BIGKEYS", HTTP: "bigKeys GET /keys/big", Takes: TakesKeys, Do: operation.Read((*Ops).bigKeys),
		Help:     "Find the keys that use the most memory",
		About:    "Queries the memory usage of every key on all masters, in about five seconds per million keys per master.",
		Examples: []string{"codis bigkeys", "codis bigkeys 100"},
	}, prefixesOperation()}
}

// Requests holds the cluster's command statistics, hot keys and slow requests.
type Requests struct {
	operation.Named
	Commands List[router.CommandUse]  `json:"commands" doc:"Commands from the last few seconds, sorted by time spent"`
	Keys     List[router.KeyUse]      `json:"keys" doc:"Most requested keys, sampled over the last minute"`
	Slow     List[router.SlowRequest] `json:"slow" doc:"Slow requests, newest first"`
	Cache    router.CacheUse          `json:"cache" doc:"Statistics of hot-key-cache"`
	Load
}

func (o *Ops) requests(ctx context.Context, who Caller, _ none) (Requests, error) {
	u := o.cfg.Usage(ctx)
	return Requests{Commands: u.Commands, Keys: u.Keys, Slow: u.Slow, Cache: u.Cache, Load: loadOf(o.cfg.Store.State(), u, who)}, nil
}

type bigKeysRequest struct {
	Count Count `syntax:"[count]" json:"count" doc:"Number of keys to list; default 20"`
}

// The default and maximum numbers of keys that CODIS.BIGKEYS returns.
const defaultBigKeys, maxBigKeys = 20, 1000

// bigKeys lists the largest keys, excluding orphans.
func (o *Ops) bigKeys(ctx context.Context, _ Caller, r bigKeysRequest) (List[keyspace.BigKey], error) {
	state, count := o.cfg.Store.State(), int(cmp.Or(r.Count, defaultBigKeys))
	if count > maxBigKeys {
		return nil, operation.BadArg("cannot list %d keys: the maximum is %d", count, maxBigKeys)
	}
	ids := sortedKeys(state.Groups)
	loads, errs := make([]keyspace.Load, len(ids)), make([]error, len(ids))
	var wg sync.WaitGroup
	for i, id := range ids {
		wg.Go(func() {
			loads[i], errs[i] = o.cfg.Redis.Measure(ctx, keyspace.Survey{
				Target: masterOf(state, id), Placement: state.Placement(), Memory: true, Biggest: count, Owns: func(slot int) bool { return state.Slots[slot].Group == id },
			})
		})
	}
	wg.Wait()
	var list List[keyspace.BigKey]
	for i, id := range ids {
		if errs[i] != nil {
			return nil, operation.ServerError(errs[i], fmt.Sprintf("scan the keys of group %d", id))
		}
		list = append(list, loads[i].Biggest...)
	}
	slices.SortFunc(list, keyspace.Bigger)
	return list[:min(len(list), count)], nil
}
