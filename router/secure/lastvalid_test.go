package secure_test

import (
	"crypto/tls"
	"errors"
	"os"
	"testing"

	"codis/router/secure"
	"codis/router/secure/securetest"
)

func TestClientKeepsLastValidFiles(t *testing.T) {
	t.Parallel()
	ca := securetest.NewAuthority(t)
	server, err := secure.Open(ca.Issue(t, nil), quiet)
	if err != nil {
		t.Fatal(err)
	}
	presented := make(chan string, 1)
	addr := serve(t, server.Config(secure.ClientsNeeded), func(conn *tls.Conn) {
		presented <- conn.ConnectionState().PeerCertificates[0].DNSNames[0]
		greet(conn)
	})
	files, next := ca.Issue(t, nil, "old"), ca.Issue(t, nil, "new")
	client := secure.Client{On: true, Files: files}
	for _, step := range []struct {
		name   string
		change func() error
		want   string
		broken bool
	}{
		{"unchanged", func() error { return nil }, "old", false},
		{"certificate without its key", func() error { return os.Rename(next.Cert, files.Cert) }, "old", true},
		{"key follows", func() error { return os.Rename(next.Key, files.Key) }, "new", false},
		{"expired", func() error { ca.Renew(t, files, securetest.Expired, "expired"); return nil }, "new", true},
		{"truncated", func() error { return os.Truncate(files.Cert, 100) }, "new", true},
		{"key missing", func() error { return os.Remove(files.Key) }, "new", true},
		{"renewed with an empty CA file", func() error { ca.Renew(t, files, nil, "newest"); return os.Truncate(files.CA, 0) }, "newest", true},
	} {
		if err := step.change(); err != nil {
			t.Fatal(err)
		}
		if _, err := visit(client, addr); err != nil {
			t.Fatalf("%s: %v", step.name, err)
		}
		if got, err := <-presented, client.Check(); got != step.want || errors.Is(err, secure.ErrCertificate) != step.broken {
			t.Errorf("%s: got certificate %q, want %q; Check returns %v", step.name, got, step.want, err)
		}
	}
}
