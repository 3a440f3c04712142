package main

import (
	"context"
	"fmt"

	"codis/admin/demo"
	"codis/testdata/lab"
)

// startCodis starts one node with one group per backend, and waits until it serves all slots.
func (b *bench) startCodis(ctx context.Context) (target, error) {
	if err := b.build(ctx); err != nil {
		return target{}, err
	}
	port, err := lab.FreePort()
	if err != nil {
		return target{}, err
	}
	more := []string{"--loops", fmt.Sprint(b.loops), "--pprof"}
	if b.secured() { // only when needed, so that versions without TLS can be measured too
		more = append(more, "--tls-addr", fmt.Sprint(port), "--tls-cert-file", b.certificate, "--tls-key-file", b.certificate)
	}
	n, err := b.lab.StartNode(ctx, lab.NodeSpec{ID: fmt.Sprintf("bench%d", len(b.targets)), Path: b.codis,
		More: more})
	if err != nil {
		return target{}, err
	}
	t := target{name: codis, port: n.Port, tlsPort: port, proc: n.Process, http: n.HTTP}
	var groups []demo.Group
	for i, addr := range b.redis {
		groups = append(groups, demo.Group{ID: i + 1, Servers: []string{addr}})
	}
	return t, lab.Form(ctx, []string{t.addr()}, groups)
}

// build builds the codis binary unless --codis names one.
func (b *bench) build(ctx context.Context) (err error) {
	if b.codis == "" {
		b.codis, err = b.lab.BuildCodis(ctx)
	}
	return err
}
