package node

import (
	"context"
	"path/filepath"

	"codis/admin"
	"codis/admin/fleet/supervisor"
	"codis/admin/internal/journal"
	"codis/admin/internal/scratch"
)

// startScratch prepares this node to run a temporary server for a rewind.
func (n *Node) startScratch(servers supervisor.Config) error {
	dir, err := filepath.Abs(filepath.Join(n.Config.Dir, "rewind"))
	n.scratch = scratch.NewHost(scratch.Config{Servers: servers, Dir: dir, Room: n.journal.Load().Room})
	n.onStop("the temporary server", func(context.Context) error {
		n.scratch.Close()
		return nil
	})
	return err
}

// locate returns the sources of all reachable nodes. A search can take long, so it waits only for the nodes that reply to a survey.
func (n *Node) locate(ctx context.Context, m journal.Moment) (sources []journal.Source) {
	awaited := n.journals(ctx)
	for reply := range n.queryKept(ctx, keptRequest{Locate: &m}) {
		sources = append(sources, reply.Sources...)
		if delete(awaited, reply.Located); len(awaited) == 0 {
			break
		}
	}
	return sources
}

// load passes a request for a temporary server to its node. It returns nil if that node is unreachable.
func (n *Node) load(ctx context.Context, r admin.RewindLoad) *scratch.Status {
	for reply := range n.queryKept(ctx, keptRequest{Load: &r}) {
		if reply.Scratch != nil {
			return reply.Scratch
		}
	}
	return nil
}

func (n *Node) serveLoad(r admin.RewindLoad) *scratch.Status {
	if r.Source.Node != n.store.ID() {
		return nil
	}
	return new(n.scratch.Serve(r.Request, func() (scratch.Files, error) {
		if r.Source.Server+r.Copy == "" {
			return scratch.Files{}, nil
		}
		return n.journal.Load().Files(r.Source, r.Copy)
	}))
}
