package cluster_test

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"codis/admin/config"
	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
	"codis/router/secure"
	"codis/router/secure/securetest"
)

// clientTLS returns a client configuration that trusts the CA and presents the certificate in f.
func clientTLS(t *testing.T, f secure.Files) *tls.Config {
	t.Helper()
	text, err := os.ReadFile(f.CA)
	nodetest.Must(t, err)
	pair, err := tls.LoadX509KeyPair(f.Cert, f.Key)
	nodetest.Must(t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(text)
	return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{pair}}
}

// TestTLSForClients runs a TLS-only node, and a node with both TLS and plaintext ports that joins through it. It connects with
// go-redis and with redis-cli, which uses OpenSSL.
func TestTLSForClients(t *testing.T) {
	t.Parallel()
	ca := securetest.NewAuthority(t)
	files := ca.Issue(t, nil)
	server := resptest.StartRedis(t)
	c := &nodetest.Cluster{TB: t}
	add := func(set func(*config.Config)) {
		cfg := nodetest.NewConfig(t)
		cfg.ID, cfg.TLS.Files, cfg.TLS.HTTP = fmt.Sprintf("n%d", len(c.Nodes)+1), files, true
		set(&cfg)
		nodetest.Must(t, c.Join(cfg))
	}
	add(func(cfg *config.Config) { cfg.TLS.Addr = cfg.Addr })
	add(func(cfg *config.Config) {
		cfg.TLS.Addr, cfg.AllowUnprotected = "0", true
	})
	only, both := c.Nodes[0].Config, c.Nodes[1].Config
	if only.Addr != only.TLS.Addr || both.Addr == both.TLS.Addr {
		t.Fatalf("addresses %s and %s, %s and %s", only.Addr, only.TLS.Addr, both.Addr, both.TLS.Addr)
	}
	nodetest.Do(t, both.Addr, "CODIS.GROUP", "ADD", "1", server.Addr)
	nodetest.Do(t, both.Addr, "CODIS.ASSIGN", "AUTO")

	value := strings.Repeat("x", 3<<20)
	for _, addr := range []string{only.Addr, both.TLS.Addr} {
		client := redis.NewClient(&redis.Options{Addr: addr, TLSConfig: clientTLS(t, files)})
		defer client.Close()
		pipe := client.Pipeline()
		pipe.Set(t.Context(), "key", value, 0)
		got := pipe.Get(t.Context(), "key")
		if _, err := pipe.Exec(t.Context()); err != nil || got.Val() != value {
			t.Errorf("%s: %d bytes came back, %v", addr, len(got.Val()), err)
		}
	}
	host, port, _ := strings.Cut(only.Addr, ":")
	out, err := exec.Command("redis-cli", "-h", host, "-p", port, "--tls", "--cacert", files.CA, "--cert", files.Cert, "--key", files.Key, "STRLEN", "key").CombinedOutput()
	if err != nil || strings.TrimSpace(string(out)) != fmt.Sprint(len(value)) {
		t.Errorf("redis-cli: %s, %v", out, err)
	}
	nodetest.WantExit(t, 0, "n2", "nodes", "--addr", only.Addr, "--tls", "--cacert", files.CA, "--cert", files.Cert, "--key", files.Key)
	if code, out := nodetest.RunBinary(t, "nodes", "--addr", only.Addr, "--tls"); code == 0 || !strings.Contains(out, "is not signed by the system's CA certificates") {
		t.Errorf("without the authority codis nodes ends with %d: %s", code, out)
	}

	browser := http.Client{Transport: &http.Transport{TLSClientConfig: clientTLS(t, files), ForceAttemptHTTP2: true}}
	defer browser.CloseIdleConnections()
	response, err := browser.Get("https://" + only.HTTPAddr + "/readyz")
	if err != nil || response.StatusCode != http.StatusOK || response.ProtoMajor != 2 {
		t.Fatalf("HTTPS: %+v, %v", response, err)
	}
	response.Body.Close()
}

// TestTLSToServers checks requests, replication, migration and switchover over TLS, including a mix of TLS and plaintext servers
// during a conversion.
func TestTLSToServers(t *testing.T) {
	t.Parallel()
	files := securetest.NewAuthority(t).Issue(t, nil, "redis.example")
	certificate := []string{"--tls-cert-file", files.Cert, "--tls-key-file", files.Key, "--tls-ca-cert-file", files.CA}
	start := func() string {
		port := fmt.Sprint(resptest.FreePort(t))
		resptest.StartRedis(t, append(certificate, "--tls-port", port)...)
		return "127.0.0.1:" + port
	}
	master, replica, other, next, plain := start(), start(), start(), start(), resptest.StartRedis(t, certificate...)
	c := nodetest.NewCluster(t, 1)
	refused := func(want string, args ...string) {
		t.Helper()
		nodetest.WantError(t, c.Addr(0), want, args...)
	}
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "backend-tls", "yes", "backend-tls-ca-cert-file", files.CA)
	refused("see the settings backend-tls-", "CODIS.GROUP", "ADD", "1", master) // the server requires a client certificate
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "backend-tls-cert-file", files.Cert, "backend-tls-key-file", files.Key, "backend-tls-name", "redis.example")
	refused("both TLS and plaintext", "CODIS.GROUP", "ADD", "1", plain.Addr)
	nodetest.Do(t, c.Addr(0), "CODIS.GROUP", "ADD", "1", master, replica)
	nodetest.Do(t, c.Addr(0), "CODIS.GROUP", "ADD", "2", other)
	nodetest.Do(t, c.Addr(0), "CODIS.ASSIGN", "0", "1023", "1")
	value := strings.Repeat("v", 200_000)
	for i := range 50 {
		nodetest.Do(t, c.Addr(0), "SET", fmt.Sprint("k", i), value)
	}
	nodetest.RunJob(t, c, topology.SlotMove{Start: 0, End: 511, From: 1, To: 2})
	nodetest.Do(t, c.Addr(0), "CODIS.GROUP", "PROMOTE", "1", replica)
	for i := range 50 {
		nodetest.WantGet(t, c.Addr(0), fmt.Sprint("k", i), value)
	}
	refused("not for else.example", "CODIS.CONFIG", "SET", "backend-tls-name", "else.example")
	refused("would become unreachable", "CODIS.CONFIG", "SET", "backend-tls", "no")

	// A TLS replica joins a plaintext master and is promoted.
	nodetest.Do(t, c.Addr(0), "CODIS.CONFIG", "SET", "backend-tls", "optional")
	nodetest.Do(t, c.Addr(0), "CODIS.GROUP", "ADD", "3", plain.Addr, next)
	nodetest.Do(t, c.Addr(0), "CODIS.GROUP", "PROMOTE", "3", next)
	nodetest.WaitFor(t, "the plaintext server to become a replica", func() error {
		return nodetest.Lacks(plain.Do(t, "INFO", "replication"), "master_link_status:up")
	})
	nodetest.WantGet(t, c.Addr(0), "k1", value)
}
