package browser_test

import (
	"crypto/x509"
	"fmt"
	"regexp"
	"strconv"
	"testing"
	"time"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
	"codis/router/secure"
	"codis/router/secure/securetest"
)

// TestPageCertificates checks that the dashboard, the warnings and the alerts' metric show the certificates that are presented. The
// external server keeps one that differs from its files, and from the node's.
func TestPageCertificates(t *testing.T) {
	resptest.Long(t)
	resptest.Reference(t)
	t.Parallel()
	ca, now := securetest.NewAuthority(t), time.Now().Truncate(time.Second)
	inDays := func(days int) time.Time { return now.Add(time.Duration(24*days+12) * time.Hour) }
	issue := func(days int) secure.Files {
		return ca.Issue(t, func(c *x509.Certificate) { c.NotAfter = inDays(days) })
	}

	s := nodetest.NewSite(t, 0)
	own := issue(5)
	s.Add(1, "--tls-cert-file", own.Cert, "--tls-key-file", own.Key, "--tls-ca-cert-file", own.CA, "--tls-auth-clients", "no")
	plenty := issue(60)
	s.Add(0, "--tls-cert-file", plenty.Cert, "--tls-key-file", plenty.Key)
	files, port := issue(9), fmt.Sprint(resptest.FreePort(t))
	resptest.StartRedis(t, "--tls-port", port, "--tls-cert-file", files.Cert, "--tls-key-file", files.Key, "--tls-auth-clients", "no")
	ca.Renew(t, files, nil) // the server does not reload its files
	external, n1 := "127.0.0.1:"+port, s.Nodes["n1"]
	nodetest.Do(t, n1.Addr, "CODIS.CONFIG", "SET", "backend-tls", "yes", "backend-tls-ca-cert-file", ca.File)
	s.Run("group add 1 " + external)
	s.Run("assign auto")
	s.Run("scale --groups 2 --replicas 0")
	managed := nodetest.Attached(s.Settled().Machines...)[0].Addr

	_, metrics := nodetest.Get(t, "http://"+n1.HTTP+"/metrics")
	p := openPage(t, n1.HTTP)
	p.clickOn(`document.querySelector(".health summary")`) // expand the notices
	for addr, days := range map[string]int{external: 9, managed: 5} {
		sample := regexp.MustCompile(`codis_server_certificate_expires_timestamp_seconds\{.*"` + addr + `"\} (.*)`).FindStringSubmatch(metrics)
		if sample == nil {
			t.Fatalf("no sample for %s", addr)
		}
		if got, _ := strconv.ParseFloat(sample[1], 64); int64(got) != inDays(days).Unix() {
			t.Errorf("got %s, want %d", sample[0], inDays(days).Unix())
		}
		p.see(fmt.Sprintf("%s last presented a certificate that is valid until %s", addr, inDays(days).UTC().Format(time.RFC3339)))
	}
	p.see("certificate of node n2 expires at")
	row := func(name, text string) {
		t.Helper()
		p.wait(name+": "+text, fmt.Sprintf(`[...document.querySelectorAll("tr")].some((r) => r.innerText.includes(%s) && r.innerText.includes(%s))`, quoteJS(name), quoteJS(text)))
	}
	p.visit("groups")
	row(external, "certificate expires in 9 days")
	row(managed, "certificate expires in 5 days")
	p.review("server-certificates")
	p.visit("nodes")
	row(s.Nodes["n2"].Addr, "certificate expires in 5 days")
	row(s.Nodes["n3"].Addr, "certificate expires in 60 days")
	p.review("node-certificates")
	if eval[bool](p, "Boolean("+find("Sites")+")") {
		t.Error("a cluster without sites has a link to them")
	}

	expired := ca.Issue(t, securetest.Expired)
	row(s.Add(0, "--tls-cert-file", expired.Cert, "--tls-key-file", expired.Key).Addr, "certificate expired")
	nodetest.AwaitWarning(t, n1.Addr, "certificate-expires", "node n4 expired")
	p.see("Degraded")
}
