package router

import (
	"context"
	"time"
)

const (
	// shareInterval is the minimum time between two batches of scripts to the other nodes.
	shareInterval = 50 * time.Millisecond
	// exchangeTimeout bounds the exchange of whole script caches, which no client waits for.
	exchangeTimeout = 5 * time.Second
)

// shareScripts keeps a copy of each loaded script on every node, so that no restart or removal of a node loses it (COMMANDS N7).
func (r *Router) shareScripts(ctx context.Context) {
	r.spawn(r.exchangeScripts)
	for ctx.Err() == nil {
		select {
		case <-r.newLease: // the other nodes may have skipped this one so far
			r.spawn(r.exchangeScripts)
		case <-r.scripts.Unsent:
			r.sendScripts(ctx, r.scripts.TakeUnsent())
			r.sleep(ctx, shareInterval)
		case <-ctx.Done():
		}
	}
}

// leaseAcquired wakes shareScripts. It does not block.
func (r *Router) leaseAcquired() {
	select {
	case r.newLease <- struct{}{}:
	default:
	}
}

// sendScripts sends a batch, unless it is nil, to the other nodes.
func (r *Router) sendScripts(ctx context.Context, batch []byte) {
	if batch != nil && r.hasPeers() {
		for range r.queryForClient(ctx, r.cfg.PollNodes, queryScripts, string(batch)) {
		}
	}
}

// exchangeScripts merges this node's cache with those of the others, in both directions.
func (r *Router) exchangeScripts(ctx context.Context) {
	if r.hasPeers() {
		for batch := range queryWithin(ctx, exchangeTimeout, r.cfg.AskNodes, []string{queryScripts, string(r.scripts.Export()), "EXCHANGE"}) {
			r.scripts.Merge(batch)
		}
	}
}

func (r *Router) hasPeers() bool { return r.cfg.State != nil && len(r.cfg.State().Nodes) > 1 }

// restoreScripts reads the scripts of the node's previous process.
func (r *Router) restoreScripts() {
	if path := r.cfg.ScriptFile; path != "" {
		if err := r.scripts.Restore(path); err != nil {
			r.log.Warn("failed to restore the script cache", "error", err)
		}
	}
}

// handOverScripts leaves the scripts to the node's next process, and to any node that has missed a batch.
func (r *Router) handOverScripts(ctx context.Context) {
	if path := r.cfg.ScriptFile; path != "" {
		if err := r.scripts.Save(path); err != nil {
			r.log.Warn("failed to save the script cache", "error", err)
		}
	}
	r.sendScripts(ctx, r.scripts.Export())
}
