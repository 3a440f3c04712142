package safety_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
	"codis/router/secure/securetest"
)

// TestFailoverDuringCertificateRenewal replaces the backend certificate but not its key. Running nodes keep the old pair. A
// restarted node has no valid pair, and must not remain the leader.
func TestFailoverDuringCertificateRenewal(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	ca := securetest.NewAuthority(t)
	files, own := ca.Issue(t, nil), ca.Issue(t, nil)
	start := func() (*resptest.Server, string) {
		port := fmt.Sprint(resptest.FreePort(t))
		return resptest.StartRedis(t, "--tls-cert-file", own.Cert, "--tls-key-file", own.Key, "--tls-ca-cert-file", own.CA,
			"--tls-port", port, "--repl-diskless-sync-delay", "0"), "127.0.0.1:" + port
	}
	master, masterAddr := start()
	replica, replicaAddr := start()
	n1 := nodetest.StartProcess(t, "n1")
	n1.WaitReady(t)
	n2, n3 := nodetest.StartProcess(t, "n2", "--join", n1.Addr), nodetest.StartProcess(t, "n3", "--join", n1.Addr)
	nodetest.Do(t, n1.Addr, "CODIS.CONFIG", "SET", "backend-tls", "yes", "backend-tls-ca-cert-file", files.CA, "backend-tls-cert-file", files.Cert, "backend-tls-key-file", files.Key)
	nodetest.Form(t, []string{n1.Addr, n2.Addr, n3.Addr}, []string{masterAddr, replicaAddr})
	nodetest.WaitReply(t, n1.Addr, "SET key old", "OK")
	nodetest.WaitReply(t, replica.Addr, "GET key", "old")
	nodetest.Must(t, os.Rename(ca.Issue(t, nil).Cert, files.Cert))
	nodetest.WaitReply(t, n2.Addr, "CODIS.INFO", "node n3 cannot use its backend TLS files", filepath.Base(files.Key))
	n3.Kill()
	n3.Start(t)
	nodetest.WaitReply(t, n1.Addr, "CODIS.NODE TRANSFER n3")
	master.Kill()
	nodetest.WaitReply(t, n2.Addr, "SET key new", "OK")
	nodetest.WaitReply(t, replica.Addr, "GET key", "new")
}

// TestManagedServersConvertToTLS follows the manual with nodes that have no --tls-ca-cert-file, and a bundle that cat has made of a
// file without a final newline.
func TestManagedServersConvertToTLS(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	files, next := securetest.NewAuthority(t).Issue(t, nil), securetest.NewAuthority(t).Issue(t, nil)
	bundle := filepath.Join(t.TempDir(), "bundle.crt")
	nodetest.Must(t, os.WriteFile(bundle, []byte(strings.TrimSpace(nodetest.ReadFile(t, files.CA))+nodetest.ReadFile(t, next.CA)), 0o600))
	s := nodetest.NewSite(t)
	for range 2 {
		s.Add(2, "--tls-addr", nodetest.FreeAddr(t), "--tls-cert-file", files.Cert, "--tls-key-file", files.Key)
	}
	s.Relax()
	s.Run("scale --groups 1 --replicas 1")
	s.Fill()
	s.Run("config set backend-tls optional")
	nodetest.WantText(t, s.Run("server restart --dry-run"), "node n1 starts its servers with ", "they get no TLS", "--tls-ca-cert-file")
	s.Refuses("config set backend-tls yes", "backend-tls-ca-cert-file")
	s.Run("config set backend-tls-ca-cert-file " + bundle)
	s.Run("server restart")
	s.Run("config set backend-tls yes")
	nodetest.AwaitGet(t, s.Nodes["n2"].Addr, "key:7", "7")
}
