package router

import (
	"context"
	"encoding/json"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"codis/router/resp"
)

// Queries between nodes, see Config.AskNodes. A node returns an empty reply to a query that its version does not know.
const (
	queryScript     = "SCRIPT"    // returns the text of the script with the given SHA1
	queryScripts    = "SCRIPTS"   // merges a batch of scripts; with a further argument, also returns all of the node's own
	queryForget     = "FORGET"    // flushes the script cache; older versions omit the time of the flush
	queryFunctions  = "FUNCTIONS" // announces a change of the functions, by its ID; with a further argument, its end
	queryClient     = "CLIENT"    // runs CLIENT LIST, KILL or UNBLOCK for the node's clients
	queryMonitor    = "MONITOR"   // returns the new lines of the given subscription
	queryEndMonitor = "ENDMONITOR"
)

const (
	// queryTimeout bounds the wait for a node that is unreachable, but not yet known to have lost its lease.
	queryTimeout = time.Second
	// unleasedQueryTimeout applies to client commands on a node without a lease, which does not learn who else has lost theirs.
	unleasedQueryTimeout = 100 * time.Millisecond
)

// askFunc is Config.AskNodes or Config.PollNodes.
type askFunc = func(context.Context, ...string) iter.Seq[[]byte]

// queryPeers yields the other nodes' replies that arrive within queryTimeout.
func queryPeers(ctx context.Context, ask askFunc, query ...string) iter.Seq[[]byte] {
	return queryWithin(ctx, queryTimeout, ask, query)
}

// queryForClient is like queryPeers for a query that a client waits for (COMMANDS C4).
func (r *Router) queryForClient(ctx context.Context, ask askFunc, query ...string) iter.Seq[[]byte] {
	if r.cfg.Clock() >= r.cfg.LeaseUntil() {
		return queryWithin(ctx, unleasedQueryTimeout, ask, query)
	}
	return queryPeers(ctx, ask, query...)
}

func queryWithin(ctx context.Context, timeout time.Duration, ask askFunc, query []string) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		if ask != nil {
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			ask(ctx, query...)(yield)
		}
	}
}

// lapsedListeners returns the nodes without a lease, and the number of listeners that they still have on a server.
func (r *Router) lapsedListeners(ctx context.Context, server *resp.Client) (nodes []string, listeners int64) {
	if r.cfg.Lapsed != nil {
		nodes = r.cfg.Lapsed()
	}
	if len(nodes) == 0 {
		return nil, 0
	}
	list, err := server.Do(ctx, "CLIENT", "LIST", "TYPE", "pubsub")
	if err != nil {
		return nil, 0
	}
	for _, id := range nodes {
		listeners += int64(strings.Count(list.Text(), " name=listener:"+id+"@")) // see listenerName
	}
	return nodes, listeners
}

// Answer handles a query from another node. It is safe for concurrent use.
func (r *Router) Answer(query [][]byte) []byte {
	ctx, cancel := context.WithTimeout(r.ctx, queryTimeout)
	defer cancel()
	switch name, args := string(query[0]), query[1:]; {
	case name == queryScript && len(args) == 1:
		return r.scripts.Text(string(args[0]))
	case name == queryScripts && len(args) > 0:
		if r.scripts.Merge(args[0]); len(args) > 1 {
			return r.scripts.Export()
		}
	case name == queryForget:
		at, _ := strconv.ParseInt(string(slices.Concat(args...)), 10, 64)
		r.scripts.FlushAt(at)
	case name == queryFunctions && len(args) == 1:
		return r.beginFunctionChange(ctx, string(args[0]))
	case name == queryFunctions && len(args) == 2:
		r.functionChanges.set(string(args[0]), 0, r.cfg.Clock())
	case name == queryClient && len(args) >= 2:
		return r.answerClientCommand(ctx, args)
	case name == queryMonitor && len(args) == 1:
		return r.monitors.Poll(string(args[0]))
	case name == queryEndMonitor && len(args) == 1:
		r.monitors.End(string(args[0]))
	case name == queryAffinities:
		reply, _ := json.Marshal(r.localAffinities(len(args) > 0))
		return reply
	case name == queryForgetAffinities:
		r.affinities.Forget()
	case name == queryUsage:
		reply, _ := json.Marshal(r.usage(ctx)) // cannot fail for this type
		return reply
	}
	return nil
}
