package router

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"

	"codis/raftstore/topology"
	"codis/router/affinity"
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
	// Clients covers the last seconds, sorted by server time.
	Clients []ClientUse
	// Prefixes are the most requested key prefixes, by sampling.
	Prefixes []PrefixUse
	// Slots has the requests per second of each slot, by sampling.
	Slots []float64
	// Blockers lists the requests that have blocked a server in the last hour, longest first.
	Blockers []Blocker
}

// PrefixUse holds the estimated request rate of the keys with one prefix.
type PrefixUse struct {
	Key       string  `json:"key" doc:"the prefix, followed by an asterisk"`
	PerSecond float64 `json:"per_second" doc:"estimated requests per second"`
}

// Blocker is a request that is in its server's own slow log. All other requests to that server had to wait for it.
type Blocker struct {
	At        int64    `json:"at" doc:"Unix milliseconds"`
	Args      []string `json:"args" doc:"the beginning of the request"`
	RanMicros int64    `json:"ran_us" doc:"execution time on the server, in microseconds"`
	Server    string   `json:"server"`
	User      string   `json:"user" doc:"empty if the client has connected directly to the server"`
	Client    string   `json:"client" doc:"the client's address"`
	Name      string   `json:"name" doc:"the client's name"`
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
func (r *Router) usage(ctx context.Context) Usage {
	var u Usage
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
	for _, e := range r.slowLog.Blockers() {
		u.Blockers = append(u.Blockers, Blocker{At: e.At.UnixMilli(), Args: e.Args, RanMicros: e.Ran.Microseconds(), Server: e.Addr, User: e.User, Client: e.Client,
			Name: e.Name[:min(len(e.Name), maxClientText)]})
	}
	u.Slots = make([]float64, topology.SlotCount)
	var sample []string
	var rates []float64
	err := r.eachLoop(ctx, func(l *loop) {
		keys, each := l.sampler.Keys(l.now)
		sample, rates = append(sample, keys...), append(rates, slices.Repeat([]float64{each}, len(keys))...)
		l.sampler.AddSlotRates(l.now, u.Slots)
		u.Clients = append(u.Clients, l.clientUse()...)
		for name, rate := range l.sampler.Rates(l.now) {
			u.Keys = append(u.Keys, KeyUse{name.Key, name.Slot, rate})
		}
		u.addRuled(l.sampler.RuleRates(l.now))
	})
	if err != nil { // a loop may still write to u
		return Usage{Slots: make([]float64, topology.SlotCount)}
	}
	for i, prefix := range affinity.Prefixes(sample) {
		u.Prefixes = append(u.Prefixes, PrefixUse{prefix + "*", rates[i]})
	}
	u.sort()
	return u
}

// add adds another node's usage.
func (u *Usage) add(o Usage) {
	u.Commands, u.Slow, u.Keys = append(u.Commands, o.Commands...), append(u.Slow, o.Slow...), append(u.Keys, o.Keys...)
	u.Clients, u.Prefixes, u.Blockers = append(u.Clients, o.Clients...), append(u.Prefixes, o.Prefixes...), append(u.Blockers, o.Blockers...)
	for slot := range min(len(u.Slots), len(o.Slots)) {
		u.Slots[slot] += o.Slots[slot]
	}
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
	u.Clients = mergeClients(u.Clients)
	u.Prefixes = merged(u.Prefixes, func(p PrefixUse) string { return p.Key }, func(a, b PrefixUse) PrefixUse { return PrefixUse{a.Key, a.PerSecond + b.PerSecond} })
	slices.SortFunc(u.Prefixes, func(a, b PrefixUse) int {
		return cmp.Or(cmp.Compare(b.PerSecond, a.PerSecond), cmp.Compare(a.Key, b.Key))
	})
	u.Prefixes = u.Prefixes[:min(len(u.Prefixes), maxKeys)]
	slices.SortFunc(u.Blockers, func(a, b Blocker) int { return cmp.Compare(b.RanMicros, a.RanMicros) })
	// A blocker from a client that bypasses the nodes is reported by every node that it has delayed, so drop the duplicates.
	u.Blockers = slices.CompactFunc(u.Blockers, func(a, b Blocker) bool { return a.RanMicros == b.RanMicros && a.Client == b.Client })
	u.Blockers = u.Blockers[:min(len(u.Blockers), maxKeys)]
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
