package admin

import (
	"testing"

	"codis/migrate/probe"
	"codis/raftstore/topology"
)

func TestServerShowsProductVersion(t *testing.T) {
	t.Parallel()
	var h probe.Health
	h.Product, h.ProductVersion = "valkey", "9.1.0"
	if got := serverOf(topology.Server{Version: "7.2.4"}, topology.Group{}, h, true).Version; got != "valkey-9.1.0" {
		t.Errorf("got %q, want valkey-9.1.0", got)
	}
}
