package node_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"codis/admin/demo"
	"codis/router/resp/resptest"
	"codis/router/secure/securetest"
)

// waitReply waits until the reply to a command contains all texts.
func waitReply(t *testing.T, addr, command string, texts ...string) {
	t.Helper()
	waitFor(t, fmt.Sprintf("%q in %s", texts, command), func() error {
		reply, err := try(t, addr, strings.Fields(command)...)
		if err == nil && !containsAll(flat(reply), texts) {
			err = errors.New(flat(reply))
		}
		return err
	})
}

// TestFailoverDuringCertificateRenewal replaces the backend certificate without its key. Running nodes keep the old pair. A
// restarted node has no valid pair, and must not remain the leader.
func TestFailoverDuringCertificateRenewal(t *testing.T) {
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
	n1 := startProcess(t, "n1")
	n1.waitReady(t)
	n2, n3 := startProcess(t, "n2", "--join", n1.addr), startProcess(t, "n3", "--join", n1.addr)
	do(t, n1.addr, "CODIS.CONFIG", "SET", "backend-tls", "yes", "backend-tls-ca-cert-file", files.CA, "backend-tls-cert-file", files.Cert, "backend-tls-key-file", files.Key)
	ctx, addrs := within(t, waitTimeout), []string{n1.addr, n2.addr, n3.addr}
	if err := errors.Join(demo.Form(ctx, n1.addr, []demo.Group{{ID: 1, Servers: []string{masterAddr, replicaAddr}}}), demo.WaitVoters(ctx, addrs), demo.WaitServed(ctx, addrs)); err != nil {
		t.Fatal(err)
	}
	waitReply(t, n1.addr, "SET key old", "OK")
	waitReply(t, replica.Addr, "GET key", "old")
	if err := os.Rename(ca.Issue(t, nil).Cert, files.Cert); err != nil {
		t.Fatal(err)
	}
	waitReply(t, n2.addr, "CODIS.INFO", "node n3 cannot use its backend TLS files", filepath.Base(files.Key))
	n3.Kill()
	n3.start(t)
	waitReply(t, n1.addr, "CODIS.NODE TRANSFER n3")
	master.Kill()
	waitReply(t, n2.addr, "SET key new", "OK")
	waitReply(t, replica.Addr, "GET key", "new")
}
