package nodetest

import (
	"cmp"
	"context"
	"errors"
	"testing"

	"codis/router/resp/resptest"
	"codis/testdata/lab"
	"codis/testdata/lab/inuse"
)

// InUse is a cluster in use. Its Site has the same nodes.
type InUse struct {
	*Site
	Cluster *inuse.Cluster
	// Addr is the address of a node that was not the leader at the start.
	Addr string
}

// StartInUse starts a cluster in use, by default of the current binary. When the test ends, no write of its background load may be lost.
func StartInUse(t *testing.T, o inuse.Options) *InUse {
	t.Helper()
	resptest.Needs(t, 7, 0)
	l := NewLab(t)
	o.Codis = cmp.Or(o.Codis, Binary(t))
	c, err := inuse.Start(t.Context(), l, o)
	t.Cleanup(func() { Must(t, c.Close()) })
	MustMount(t, err)
	t.Cleanup(func() {
		if err := c.Check(context.WithoutCancel(t.Context())); err != nil && !t.Failed() {
			t.Errorf("the background load: %v", err)
		}
	})
	site := &Site{T: t, binary: o.Codis, Nodes: map[string]*Process{}}
	for _, n := range c.Nodes {
		site.Nodes[n.ID] = &Process{n, l.LogPath("node " + n.ID)}
	}
	RelaxTimeouts(t, c.Nodes[0].Addr)
	return &InUse{site, c, c.Nodes[len(c.Nodes)-1].Addr}
}

// MustMount is like Must, but skips the test if it lacks the privileges for a small disk.
func MustMount(t *testing.T, err error) {
	if t.Helper(); errors.Is(err, lab.ErrNoMounts) {
		resptest.Unprivileged(t, "%v", err)
	}
	Must(t, err)
}
