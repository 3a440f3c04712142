package router

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
)

const (
	// queryUsage requests another node's Usage as JSON.
	queryUsage = "USAGE"
	// maxSlow and maxKeys limit the lists of a Usage.
	maxSlow = 50
	maxKeys = 20
)

// Usage describes recent client traffic, to find slow commands and hot keys.
type Usage struct {
	// Commands covers the last seconds, sorted by total time.
	Commands []CommandUse
	// Slow lists slow log entries, newest first.
	Slow []SlowRequest
	// Keys are the most requested keys, by sampling.
	Keys []KeyUse
	// Cache describes the traffic served by hot-key-cache.
	Cache CacheUse
	// Keyed is the rate of requests with keys, and Ruled is that of each co-location rule by name, by sampling.
	Keyed float64
	Ruled map[string]float64
}

// CommandUse holds a command's rate and mean latency.
type CommandUse struct {
	Command         string  `json:"command"`
	PerSecond       float64 `json:"per_second"`
	MeanMicros      float64 `json:"mean_us" doc:"mean time from request to reply, in microseconds"`
	ErrorsPerSecond float64 `json:"errors_per_second"`
}

// SlowRequest is a request that took longer than the setting slowlog-log-slower-than.
type SlowRequest struct {
	At           int64    `json:"at" doc:"Unix milliseconds"`
	Args         []string `json:"args" doc:"the beginning of the request"`
	TookMicros   int64    `json:"took_us" doc:"total duration in microseconds"`
	QueuedMicros int64    `json:"queued_us" doc:"time queued before it was sent to a server"`
	ServerMicros int64    `json:"server_us" doc:"time waiting for the server's reply"`
	ReplyMicros  int64    `json:"reply_us" doc:"time delivering the reply to the client"`
	Server       string   `json:"server"`
	Client       string   `json:"client"`
	Node         string   `json:"node"`
}

// KeyUse holds a key's estimated request rate.
type KeyUse struct {
	Key       string  `json:"key" doc:"the first 64 bytes of the key"`
	Slot      int     `json:"slot"`
	PerSecond float64 `json:"per_second" doc:"estimated requests per second"`
}

// CacheUse holds the statistics of hot-key-cache.
type CacheUse struct {
	Keys             int     `json:"keys" resp:"cached-keys" doc:"current hot keys, counted once per event loop"`
	ReadsPerSecond   float64 `json:"reads_per_second" resp:"cached-reads-per-second" doc:"reads per second served from the cache"`
	ChangesPerSecond float64 `json:"changes_per_second" resp:"cached-changes-per-second" doc:"cache invalidations per second"`
}

// Usage returns the usage of all reachable nodes.
func (r *Router) Usage(ctx context.Context) Usage {
	all := r.usage(ctx)
	for reply := range queryPeers(ctx, r.cfg.AskNodes, queryUsage) {
		var one Usage
		if json.Unmarshal(reply, &one) == nil { // older nodes return an empty reply
			all.add(one)
		}
	}
	all.sort()
	return all
}

// usage returns the usage of this node.
func (r *Router) usage(ctx context.Context) (u Usage) {
	if recent, over := r.rates.Recent(); over > 0 {
		u.Cache = CacheUse{recent.HotKeys, float64(recent.HotReads) / over.Seconds(), float64(recent.HotDrops) / over.Seconds()}
		for cmd := range r.commands.Catalog().All() {
			if c := recent.Commands[cmd.ID]; c.Calls+c.Rejected > 0 {
				u.Commands = append(u.Commands, CommandUse{
					Command: cmd.Name, PerSecond: float64(c.Calls+c.Rejected) / over.Seconds(),
					MeanMicros: float64(c.Nanos) / 1000 / float64(max(c.Calls, 1)), ErrorsPerSecond: float64(c.Failed+c.Rejected) / over.Seconds(),
				})
			}
		}
	}
	for _, e := range r.slowLog.Newest(maxSlow) {
		u.Slow = append(u.Slow, SlowRequest{
			At: e.At.UnixMilli(), Args: e.Args, TookMicros: e.Total().Microseconds(), QueuedMicros: e.Queued.Microseconds(),
			ServerMicros: e.Server.Microseconds(), ReplyMicros: e.Reply.Microseconds(), Server: e.Addr, Client: e.Client, Node: r.cfg.NodeID,
		})
	}
	_ = r.eachLoop(ctx, func(l *loop) {
		for name, rate := range l.sampler.Rates(l.now) {
			u.Keys = append(u.Keys, KeyUse{name.Key, name.Slot, rate})
		}
		u.addRuled(l.sampler.RuleRates(l.now))
	})
	u.sort()
	return u
}

// add adds another node's usage.
func (u *Usage) add(o Usage) {
	u.Commands, u.Slow, u.Keys = append(u.Commands, o.Commands...), append(u.Slow, o.Slow...), append(u.Keys, o.Keys...)
	u.addRuled(o.Keyed, o.Ruled)
	u.Cache.Keys += o.Cache.Keys
	u.Cache.ReadsPerSecond += o.Cache.ReadsPerSecond
	u.Cache.ChangesPerSecond += o.Cache.ChangesPerSecond
}

func (u *Usage) addRuled(keyed float64, ruled map[string]float64) {
	u.Keyed += keyed
	for name, rate := range ruled {
		if u.Ruled == nil {
			u.Ruled = map[string]float64{}
		}
		u.Ruled[name] += rate
	}
}

// sort merges duplicates, and sorts and truncates the lists.
func (u *Usage) sort() {
	u.Commands = merged(u.Commands, func(c CommandUse) string { return c.Command }, func(a, b CommandUse) CommandUse {
		sum := a.PerSecond + b.PerSecond
		a.MeanMicros = (a.MeanMicros*a.PerSecond + b.MeanMicros*b.PerSecond) / sum
		a.PerSecond, a.ErrorsPerSecond = sum, a.ErrorsPerSecond+b.ErrorsPerSecond
		return a
	})
	slices.SortFunc(u.Commands, func(a, b CommandUse) int {
		return cmp.Or(cmp.Compare(b.PerSecond*b.MeanMicros, a.PerSecond*a.MeanMicros), cmp.Compare(a.Command, b.Command))
	})
	slices.SortFunc(u.Slow, func(a, b SlowRequest) int { return cmp.Compare(b.At, a.At) })
	u.Slow = u.Slow[:min(len(u.Slow), maxSlow)]
	u.Keys = merged(u.Keys, func(k KeyUse) KeyUse { return KeyUse{Key: k.Key, Slot: k.Slot} }, func(a, b KeyUse) KeyUse {
		a.PerSecond += b.PerSecond
		return a
	})
	slices.SortFunc(u.Keys, func(a, b KeyUse) int {
		return cmp.Or(cmp.Compare(b.PerSecond, a.PerSecond), cmp.Compare(a.Key, b.Key))
	})
	u.Keys = u.Keys[:min(len(u.Keys), maxKeys)]
}

// merged combines the elements that have the same name.
func merged[T any, N comparable](list []T, name func(T) N, join func(a, b T) T) []T {
	var joined []T
	at := map[N]int{}
	for _, one := range list {
		if i, seen := at[name(one)]; seen {
			joined[i] = join(joined[i], one)
		} else {
			at[name(one)] = len(joined)
			joined = append(joined, one)
		}
	}
	return joined
}
