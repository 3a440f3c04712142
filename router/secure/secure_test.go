package secure_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"codis/router/resp/resptest"
	"codis/router/secure"
	"codis/router/secure/securetest"
)

var quiet = slog.New(slog.DiscardHandler)

// serve accepts TLS clients until the test ends and handles each in a goroutine.
func serve(t *testing.T, cfg *tls.Config, handle func(*tls.Conn)) (addr string) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	go func() {
		for {
			raw, err := ln.Accept()
			if err != nil {
				return
			}
			go func() {
				if conn, err := secure.Accept(context.Background(), raw, cfg); err == nil {
					handle(conn)
				}
			}()
		}
	}()
	return ln.Addr().String()
}

func greet(conn *tls.Conn) {
	io.WriteString(conn, "hello")
	conn.Close()
}

// visit connects and returns everything the server sends.
func visit(c secure.Client, addr string) (string, error) {
	raw, err := net.Dial("tcp", addr)
	if err != nil {
		return "", err
	}
	conn, err := c.Shake(context.Background(), raw, addr)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	text, err := io.ReadAll(conn)
	return string(text), err
}

// Each error must name the mistake and the file or peer.
func TestErrorsNameTheMistake(t *testing.T) {
	t.Parallel()
	ca, other := securetest.NewAuthority(t), securetest.NewAuthority(t)
	good := ca.Issue(t, nil, "node.example")
	rewrite := func(path string, change func([]byte) []byte) string {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		path = t.TempDir() + "/changed.pem"
		if err := os.WriteFile(path, change(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	windows := func(text []byte) []byte {
		return append([]byte("\xef\xbb\xbf"), bytes.ReplaceAll(text, []byte("\n"), []byte("\r\n"))...)
	}
	// bundle appends a changed copy of the CA certificate to that of another CA.
	bundle := func(change func([]byte) []byte) secure.Files {
		first, _ := os.ReadFile(other.File)
		return secure.Files{Cert: good.Cert, Key: good.Key, CA: rewrite(good.CA, func(ca []byte) []byte { return append(first, change(ca)...) })}
	}
	joined := bundle(func(ca []byte) []byte { return ca })
	joined.CA = rewrite(joined.CA, func(text []byte) []byte { return bytes.ReplaceAll(text, []byte("-----\n-----"), []byte("----------")) })
	binary := func([]byte) []byte { return []byte{0x30, 0x82, 0, 1} }
	for name, tt := range map[string]struct {
		files secure.Files
		want  []string
	}{
		"good":                {good, nil},
		"saved on Windows":    {secure.Files{Cert: rewrite(good.Cert, windows), Key: rewrite(good.Key, windows), CA: rewrite(good.CA, windows)}, nil},
		"the key of another":  {secure.Files{Cert: good.Cert, Key: ca.Issue(t, nil).Key}, []string{good.Cert, "does not match the certificate"}},
		"no file":             {secure.Files{Cert: good.Cert + "x", Key: good.Key}, []string{good.Cert + "x", "no such file"}},
		"the key for both":    {secure.Files{Cert: good.Key, Key: good.Key}, []string{good.Key, "contains a private key instead of a certificate"}},
		"not PEM":             {secure.Files{Cert: rewrite(good.Cert, binary), Key: good.Key}, []string{"changed.pem", "not plain text"}},
		"a damaged block":     {bundle(func(ca []byte) []byte { return bytes.Replace(ca, []byte("\nM"), []byte("\n!"), 1) }), []string{"changed.pem", "block 2 of 2 is damaged"}},
		"a truncated block":   {bundle(func(ca []byte) []byte { return ca[:200] }), []string{"block 2 of 2 is damaged or truncated"}},
		"a quoted block":      {bundle(func(ca []byte) []byte { return append([]byte(`"`), ca...) }), []string{"no -----BEGIN line of its own"}},
		"a UTF-16 block":      {bundle(func([]byte) []byte { return []byte("\xff\xfe-\x00-\x00") }), []string{"from line", "not plain text"}},
		"no certificate":      {bundle(func(ca []byte) []byte { return bytes.Replace(ca, []byte("\nM"), []byte("\nA"), 1) }), []string{"certificate 2 is not valid"}},
		"authorities missing": {secure.Files{Cert: good.Cert, Key: good.Key, CA: rewrite(good.CA, func([]byte) []byte { return nil })}, []string{"changed.pem", "no PEM"}},
	} {
		_, err := secure.Open(tt.files, quiet)
		check(t, name, err, tt.want)
	}

	openServer := func(f secure.Files) string {
		c, err := secure.Open(f, quiet)
		if err != nil {
			t.Fatal(err)
		}
		return serve(t, c.Config(secure.ClientsNeeded), greet)
	}
	addr := openServer(good)
	for name, tt := range map[string]struct {
		addr string
		c    secure.Client
		want []string
	}{
		"good":                {addr, secure.Client{On: true, Files: good}, nil},
		"appended with a BOM": {addr, secure.Client{On: true, Files: bundle(windows)}, nil},
		"without a newline":   {addr, secure.Client{On: true, Files: joined}, nil},
		"by its name":         {addr, secure.Client{On: true, Files: good, Name: "node.example"}, nil},
		"another name":        {addr, secure.Client{On: true, Files: good, Name: "else.example"}, []string{"node.example, 127.0.0.1", "not for else.example"}},
		"another authority":   {addr, secure.Client{On: true, Files: other.Issue(t, nil)}, []string{"is not signed by", other.File}},
		"expired":             {openServer(ca.Issue(t, securetest.Expired)), secure.Client{On: true, Files: good}, []string{"only valid from"}},
		"none of its own":     {addr, secure.Client{On: true, Files: secure.Files{CA: good.CA}}, []string{"certificate"}},
		"its own has expired": {addr, secure.Client{On: true, Files: ca.Issue(t, securetest.Expired)}, []string{"certificate"}},
	} {
		_, err := visit(tt.c, tt.addr)
		check(t, "client: "+name, err, tt.want)
	}
}

func check(t *testing.T, name string, err error, want []string) {
	t.Helper()
	if (err == nil) != (len(want) == 0) {
		t.Errorf("%s: error %v, want %q", name, err, want)
		return
	}
	for _, part := range want {
		if !strings.Contains(err.Error(), part) {
			t.Errorf("%s: error %v, want %q in it", name, err, part)
		}
	}
}

// New connections use renewed files unless those are invalid. Existing connections are unaffected.
func TestRenewal(t *testing.T) {
	t.Parallel()
	ca := securetest.NewAuthority(t)
	files := ca.Issue(t, nil, "old")
	c, err := secure.Open(files, quiet)
	if err != nil {
		t.Fatal(err)
	}
	addr := serve(t, c.Config(secure.ClientsUnasked), func(conn *tls.Conn) { io.Copy(conn, conn) })
	dial := func() *tls.Conn {
		t.Helper()
		raw, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		conn, err := secure.Client{On: true, Files: files}.Shake(t.Context(), raw, addr)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		return conn.(*tls.Conn)
	}
	nameOf := func(conn *tls.Conn) string { return conn.ConnectionState().PeerCertificates[0].DNSNames[0] }
	first := dial()
	ca.Renew(t, files, securetest.Expired, "expired")
	if err := c.Reload(); err == nil || !strings.Contains(err.Error(), files.Cert+" expired") {
		t.Errorf("an expired certificate: %v", err)
	}
	if got := nameOf(dial()); got != "old" {
		t.Errorf("after that the certificate is for %s", got)
	}
	ca.Renew(t, files, nil, "new") // without calling Reload
	resptest.WaitFor(t, "changed files are read", func() bool { return nameOf(dial()) == "new" })
	reply := make([]byte, 5)
	io.WriteString(first, "still")
	if _, err := io.ReadFull(first, reply); err != nil || string(reply) != "still" {
		t.Errorf("the first connection: %q, %v", reply, err)
	}
}

// TestHandshakesTakeTurns also checks that clients that stall before or within their first message hold no turn.
func TestHandshakesTakeTurns(t *testing.T) {
	certificate, err := secure.Open(securetest.NewAuthority(t).Issue(t, nil, "127.0.0.1"), quiet)
	if err != nil {
		t.Fatal(err)
	}
	cfg, limit := certificate.Config(secure.ClientsUnasked), secure.NewHandshakes(1)
	var computing atomic.Int32
	cfg.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
		defer computing.Add(-1)
		if n := computing.Add(1); n > 1 {
			t.Errorf("%d handshakes compute at once", n)
		}
		time.Sleep(time.Millisecond) // stands for a slow signature
		return nil, nil
	}
	dial := func() net.Conn {
		client, server := net.Pipe()
		t.Cleanup(func() { client.Close() })
		go limit.Accept(t.Context(), server, cfg)
		return client
	}
	dial()
	io.WriteString(dial(), "\x16\x03")
	var clients sync.WaitGroup
	for range 30 {
		clients.Go(func() {
			if err := tls.Client(dial(), &tls.Config{InsecureSkipVerify: true}).Handshake(); err != nil {
				t.Error(err)
			}
		})
	}
	clients.Wait()
}
