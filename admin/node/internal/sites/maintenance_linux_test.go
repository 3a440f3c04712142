package sites_test

import (
	"crypto/x509"
	"net"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
	"codis/router/secure/securetest"
	"codis/testdata/lab/ledger"
	"codis/testdata/lab/link"
)

// TestMaintenanceAtTwoSites combines sites with TLS, restarts, drains and rotations.
func TestMaintenanceAtTwoSites(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	w, ca := newWorld(t), securetest.NewAuthority(t)
	withTLS := func() []string {
		files := ca.Issue(t, func(c *x509.Certificate) { c.IPAddresses = append(c.IPAddresses, net.ParseIP(link.Host)) })
		return []string{"--tls-addr", nodetest.FreeAddr(t), "--tls-cert-file", files.Cert, "--tls-key-file", files.Key, "--tls-ca-cert-file", ca.File}
	}
	w.add("east", 2, true, withTLS)
	w.add("west", 2, true, withTLS)
	east, west := w.addrs("east"), w.addrs("west")
	w.run("east", "config set backend-tls yes backend-tls-ca-cert-file "+ca.File)
	w.run("east", "scale --groups 1 --replicas 1")
	w.run("east", "site standby west")
	load := nodetest.StartLoad(t, ledger.Load{Clients: 2, Interval: 10 * time.Millisecond, Command: nodetest.Increment(50)}, east[0], west[0])

	before := nodetest.Attached(w.Settled().Machines...)
	w.run("east", "server restart")
	for _, v := range nodetest.Attached(w.Settled().Machines...) {
		if slices.ContainsFunc(before, func(old admin.ManagedServer) bool { return *old.PID == *v.PID }) {
			t.Errorf("server %s was not restarted", v.Addr)
		}
	}
	drained := w.at["west"][0]
	if len(nodetest.Attached(nodetest.MachineOf(w.Settled(), drained))) == 0 {
		drained = w.at["west"][1]
	}
	w.run("east", "node drain --all "+drained)
	w.wantLayout("east", "west")
	if left := nodetest.Attached(nodetest.MachineOf(w.Settled(), drained)); len(left) > 0 {
		t.Errorf("got %+v on the drained node", left)
	}
	w.run("east", "node undrain "+drained)
	w.run("west", "secret rotate servers")

	w.link.Delay(roundTrip / 4)
	w.run("east", "site promote west")
	w.run("west", "site promote east") // before the old site's replicas have reconnected
	w.wantLayout("east", "west")
	load.AwaitWrites(20)
	load.Stop()
	load.WantNoFailures()
	stopped := time.Now()
	awaitSite(t, west[0], "west", "to catch up", func(s admin.Site) bool {
		return s.LagSeconds != nil && *s.LagSeconds+0.5 < time.Since(stopped).Seconds()
	})

	// A forced rotation does not skip the other site, even if the standby is turned off. The old site abandons it when it rejoins.
	heal := w.link.Cut()
	w.run("east", "site standby none")
	nodetest.Retry(t, east[0], "CODIS.SECRET", "ROTATE", "cluster", "FORCE")
	nodetest.WaitText(t, east[0], "CODIS.SECRETS", "FORCE does not skip site west")
	w.run("west", "site promote west --force")
	heal()
	w.wantLayout("west", "east")
	for _, id := range w.at["east"] {
		if got := nodetest.ReadFile(t, filepath.Join(w.Nodes[id].Dir, "secret")); got != w.Nodes[id].Flag("--secret") {
			t.Errorf("node %s has kept a secret that the cluster does not know", id)
		}
	}
	load.Verify(east[1])
}
