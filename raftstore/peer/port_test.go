package peer

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/tidwall/redcon"
)

// newPort opens a port whose RPC server echoes its arguments.
func newPort(tb testing.TB, id, cluster, secret string) *Port {
	tb.Helper()
	p, err := Listen(Config{
		Addr: "127.0.0.1:0", Secret: []byte(secret), Self: Identity{ID: id, Incarnation: "i-" + id},
		HandshakeTimeout: time.Minute, MaxPending: 8, Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		tb.Fatal(err)
	}
	if cluster != "" {
		p.SetCluster(cluster)
	}
	server := redcon.NewServer("", func(conn redcon.Conn, cmd redcon.Command) {
		conn.WriteBulkString(From(conn.NetConn()) + " says " + string(bytes.Join(cmd.Args, []byte(" "))))
	}, nil, nil)
	go server.Serve(p.RPC()) // ends when the port is closed
	tb.Cleanup(func() {
		if err := p.Close(); err != nil {
			tb.Error(err)
		}
	})
	return p
}

func TestDial(t *testing.T) {
	t.Parallel()
	server := newPort(t, "s", "c1", "hush")
	for name, c := range map[string]struct {
		client *Port
		to     Identity
		want   error
	}{
		"a peer":             {newPort(t, "a", "c1", "hush"), Identity{ID: "s", Incarnation: "i-s"}, nil},
		"any incarnation":    {newPort(t, "a", "c1", "hush"), Identity{ID: "s"}, nil},
		"another secret":     {newPort(t, "a", "c1", "guess"), Identity{ID: "s"}, ErrRefused},
		"no secret":          {newPort(t, "a", "c1", ""), Identity{ID: "s"}, ErrRefused},
		"another cluster":    {newPort(t, "a", "c2", "hush"), Identity{ID: "s"}, ErrOtherCluster},
		"no cluster":         {newPort(t, "a", "", "hush"), Identity{ID: "s"}, ErrOtherCluster},
		"another node":       {newPort(t, "a", "c1", "hush"), Identity{ID: "x"}, ErrOtherNode},
		"another data":       {newPort(t, "a", "c1", "hush"), Identity{ID: "s", Incarnation: "i-x"}, ErrOtherNode},
		"itself":             {server, Identity{ID: "s"}, nil},
		"an impossible name": {newPort(t, "a", "c1", "hush"), Identity{ID: strings.Repeat("x", 300)}, errAny},
	} {
		t.Run(name, func(t *testing.T) {
			conn, err := c.client.Dial(t.Context(), server.Addr(), c.to, KindRPC)
			if c.want == errAny && err != nil {
				return
			}
			if !errors.Is(err, c.want) {
				t.Fatalf("error %v, want %v", err, c.want)
			}
			if err != nil {
				return
			}
			defer conn.Close()
			if got := From(conn); got != "s" {
				t.Errorf("the other end is %q", got)
			}
			reply, err := Call(t.Context(), conn, "HELLO", "a b\r\n")
			if want := c.client.cfg.Self.ID + " says HELLO a b\r\n"; err != nil || string(reply) != want {
				t.Errorf("reply %q, %v, want %q", reply, err, want)
			}
			if _, secured := unwrap(conn).(*tls.Conn); !secured {
				t.Error("the connection is not encrypted")
			}
		})
	}
}

// TestTokenReachesOnlyNewcomers checks that a token grants an encrypted connection to the Newcomers listener and nothing else.
func TestTokenReachesOnlyNewcomers(t *testing.T) {
	t.Parallel()
	server := newPort(t, "s", "c1", "hush")
	server.cfg.TokenKey = func(name string) []byte { return map[string][]byte{"t1": []byte("key")}[name] }
	newcomers := redcon.NewServer("", func(conn redcon.Conn, _ redcon.Command) { conn.WriteBulkString("welcome " + From(conn.NetConn())) }, nil, nil)
	go newcomers.Serve(server.Newcomers()) // ends when the port is closed
	for _, tt := range []struct {
		token, key string
		want       error
	}{{"t1", "key", nil}, {"t1", "guess", ErrToken}, {"t2", "key", ErrToken}, {"t1", "hush", ErrToken}} {
		cfg := Config{Secret: []byte(tt.key), Token: tt.token, Self: Identity{ID: "a"}, HandshakeTimeout: time.Minute}
		conn, err := Visit(t.Context(), cfg, "c1", server.Addr(), Identity{ID: "s"})
		if !errors.Is(err, tt.want) {
			t.Errorf("token %s, key %s: %v, want %v", tt.token, tt.key, err, tt.want)
		}
		if err != nil {
			continue
		}
		defer conn.Close()
		reply, err := Call(t.Context(), conn, "PROPOSE", "x")
		if _, secured := conn.(*tls.Conn); !secured || err != nil || string(reply) != "welcome a" {
			t.Errorf("%T: %q, %v", conn, reply, err)
		}
	}
}

var errAny = errors.New("any error")

func unwrap(c net.Conn) net.Conn { return c.(*conn).Conn }

// TestPeersWithoutTLS checks plaintext interoperability with format 4 nodes in both directions.
func TestPeersWithoutTLS(t *testing.T) {
	t.Parallel()
	server, client := newPort(t, "s", "c1", "hush"), newPort(t, "a", "c1", "hush")
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	nonce := newNonce()
	go func() {
		c, err := ln.Accept()
		if err != nil {
			return
		}
		defer c.Close()
		c.Write(nonce[:])
		h, text, err := readHello(c)
		if err != nil || h.kind != byte(KindRPC) {
			t.Errorf("hello of kind %c, %v", h.kind, err)
			return
		}
		io.ReadFull(c, make([]byte, macSize))
		reply := []byte{byte(verdictWelcome), 1, 's', 3, 'i', '-', 's'}
		c.Write(append(reply, macOf(server.cfg.Secret, labelServer, nonce[:], text, reply)...))
		io.Copy(c, c)
	}()
	conn, err := client.Dial(t.Context(), ln.Addr().String(), Identity{ID: "s"}, KindRPC)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := conn.Write([]byte("plain")); err != nil {
		t.Fatal(err)
	}
	got := make([]byte, 5)
	if _, err := io.ReadFull(conn, got); err != nil || string(got) != "plain" {
		t.Errorf("%q came back, %v", got, err)
	}

	raw, err := net.Dial("tcp", server.Addr())
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()
	raw.SetDeadline(time.Now().Add(time.Minute))
	if _, err := io.ReadFull(raw, nonce[:]); err != nil || !isMarked(nonce[:]) {
		t.Fatalf("the nonce has no mark, %v", err)
	}
	text, err := hello{kind: byte(KindRPC), nonce: newNonce(), cluster: "c1", from: "a", wanted: "s"}.append(nil)
	if err != nil {
		t.Fatal(err)
	}
	raw.Write(append(bytes.Clone(text), macOf(server.cfg.Secret, labelClient, nonce[:], text)...))
	if v, err := readVerdict(raw, server.cfg.Secret, nonce[:], text, make([]string, 2)); err != nil || v != verdictWelcome {
		t.Fatalf("verdict %d, %v", v, err)
	}
	if reply, err := Call(t.Context(), raw, "HELLO"); err != nil || string(reply) != "a says HELLO" {
		t.Errorf("reply %q, %v", reply, err)
	}
}

// TestHijackedConnectionIsRejected checks that TLS fails with a certificate other than the announced one.
func TestHijackedConnectionIsRejected(t *testing.T) {
	t.Parallel()
	p, other := newPort(t, "s", "c1", "hush"), newPort(t, "a", "c1", "guess")
	a, b := net.Pipe()
	defer a.Close()
	go func() {
		_, _ = encrypt(tls.Client(b, other.own.config(p.own.hash)))
		_, _ = io.Copy(io.Discard, b)
	}()
	if _, err := encrypt(tls.Server(a, p.own.config(newOwn(t).hash))); !errors.Is(err, errCertificate) {
		t.Errorf("error %v", err)
	}
}

func newOwn(t *testing.T) ownCertificate {
	t.Helper()
	own, err := newCertificate()
	if err != nil {
		t.Fatal(err)
	}
	return own
}

func TestDialFailsBeforeSetCluster(t *testing.T) {
	t.Parallel()
	server, client := newPort(t, "s", "", "hush"), newPort(t, "a", "c1", "hush")
	if _, err := client.Dial(t.Context(), server.Addr(), Identity{ID: "s"}, KindRaft); !errors.Is(err, ErrOtherCluster) {
		t.Errorf("error %v", err)
	}
	server.SetCluster("c1")
	conn, err := client.Dial(t.Context(), server.Addr(), Identity{ID: "s"}, KindRaft)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	accepted, err := server.Raft().Accept()
	if err != nil || From(accepted) != "a" {
		t.Errorf("accepted from %q, %v", From(accepted), err)
	}
}

// TestImpostorIsRejected checks that a server without the secret cannot complete the handshake, even by reflecting the client's
// message.
func TestImpostorIsRejected(t *testing.T) {
	t.Parallel()
	client := newPort(t, "a", "c1", "hush")
	for name, reply := range map[string]func(hello []byte) []byte{
		"no reply":  func([]byte) []byte { return nil },
		"made up":   func([]byte) []byte { return append([]byte{1, 1, 's', 3, 'i', '-', 's'}, make([]byte, macSize)...) },
		"sent back": func(hello []byte) []byte { return hello },
		"MAC reused": func(hello []byte) []byte {
			return append([]byte{1, 1, 's', 3, 'i', '-', 's'}, hello[len(hello)-macSize:]...)
		},
	} {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		go func() {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			defer c.Close()
			c.Write(make([]byte, nonceSize))
			buf := make([]byte, 1024)
			n, _ := c.Read(buf)
			c.Write(reply(buf[:n]))
		}()
		if conn, err := client.Dial(t.Context(), ln.Addr().String(), Identity{ID: "s"}, KindRaft); err == nil {
			conn.Close()
			t.Errorf("%s: the impostor was believed", name)
		}
		ln.Close()
	}
}

func TestReplayedHandshakeIsRejected(t *testing.T) {
	t.Parallel()
	server, client := newPort(t, "s", "c1", "hush"), newPort(t, "a", "c1", "hush")
	proxy, recorded := record(t, server.Addr())
	conn, err := client.Dial(t.Context(), proxy, Identity{ID: "s"}, KindRPC)
	if err != nil {
		t.Fatal(err)
	}
	conn.Close()
	hello := <-recorded
	raw, err := net.Dial("tcp", server.Addr())
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()
	raw.SetDeadline(time.Now().Add(time.Minute))
	if _, err := io.ReadFull(raw, make([]byte, nonceSize)); err != nil {
		t.Fatal(err)
	}
	raw.Write(hello)
	if got, _ := io.ReadAll(raw); len(got) != 0 {
		t.Errorf("the replay got %d bytes", len(got))
	}
}

// record starts a proxy to target and returns its address and a channel with the bytes that its first client sent.
func record(t *testing.T, target string) (string, <-chan []byte) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	out := make(chan []byte, 1)
	go func() {
		in, err := ln.Accept()
		if err != nil {
			return
		}
		defer in.Close()
		up, err := net.Dial("tcp", target)
		if err != nil {
			return
		}
		defer up.Close()
		go io.Copy(in, up)
		var seen bytes.Buffer
		io.Copy(io.MultiWriter(up, &seen), in)
		out <- seen.Bytes()
	}()
	return ln.Addr().String(), out
}

func TestMACCoversEveryByte(t *testing.T) {
	t.Parallel()
	p := newPort(t, "s", "c1", "hush")
	text, err := hello{kind: byte(KindRaft), nonce: newNonce(), cluster: "c1", from: "a", wanted: "s"}.append(nil)
	if err != nil {
		t.Fatal(err)
	}
	nonce := newNonce()
	want := macOf(p.cfg.Secret, labelClient, nonce[:], text)
	for i := range text {
		changed := bytes.Clone(text)
		changed[i] ^= 1
		if bytes.Equal(macOf(p.cfg.Secret, labelClient, nonce[:], changed), want) {
			t.Errorf("byte %d does not count", i)
		}
	}
	if bytes.Equal(macOf(p.cfg.Secret, labelServer, nonce[:], text), want) {
		t.Error("both sides make the same MAC")
	}
}

func TestCallHonorsDeadline(t *testing.T) {
	t.Parallel()
	a, b := net.Pipe()
	defer b.Close()
	go io.Copy(io.Discard, b)
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := Call(ctx, a, "HELLO"); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("error %v", err)
	}
}

func TestClose(t *testing.T) {
	t.Parallel()
	server, client := newPort(t, "s", "c1", "hush"), newPort(t, "a", "c1", "hush")
	// This connection is never accepted, which must not block Close.
	conn, err := client.Dial(t.Context(), server.Addr(), Identity{ID: "s"}, KindRaft)
	if err != nil {
		t.Fatal(err)
	}
	idle, err := net.Dial("tcp", server.Addr())
	if err != nil {
		t.Fatal(err)
	}
	defer idle.Close()
	if err := server.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := server.Raft().Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("accept: %v", err)
	}
	if _, err := conn.Read(make([]byte, 1)); err == nil {
		t.Error("the connection is still open")
	}
	client.Close()
	if _, err := client.Dial(t.Context(), server.Addr(), Identity{ID: "s"}, KindRaft); err == nil {
		t.Error("dialed on a closed port")
	}
}

// FuzzChallenge checks that arbitrary input never authenticates, and receives nothing but the nonce.
func FuzzChallenge(f *testing.F) {
	text, _ := hello{kind: byte(KindRaft), cluster: "c1", from: "a", wanted: "s"}.append(nil)
	f.Add(append(text, make([]byte, macSize)...))
	f.Add([]byte{})
	p := newPort(f, "s", "c1", "hush")
	f.Fuzz(func(t *testing.T, data []byte) {
		a, b := net.Pipe()
		defer b.Close()
		got := make(chan []byte, 1)
		go func() {
			all, _ := io.ReadAll(a)
			got <- all
		}()
		done := make(chan error, 1)
		go func() { _, err := p.challenge(limited{b, bytes.NewReader(data)}); b.Close(); done <- err }()
		if err := <-done; err == nil {
			t.Fatal("an unauthenticated client has passed")
		}
		if reply := <-got; len(reply) > nonceSize {
			t.Fatalf("an unauthenticated client got %d bytes", len(reply))
		}
	})
}

// limited is a connection that reads from in.
type limited struct {
	net.Conn
	in io.Reader
}

func (l limited) Read(b []byte) (int, error) { return l.in.Read(b) }

// TestLengthsDoNotWrap checks that a RESP length that overflows an int is a protocol error.
func TestLengthsDoNotWrap(t *testing.T) {
	t.Parallel()
	server, client := newPort(t, "s", "c1", "hush"), newPort(t, "a", "c1", "hush")
	for _, request := range []string{"*18446744073709551617\r\n$1\r\na\r\n", "*1\r\n$18446744073709551617\r\na\r\n"} {
		conn, err := client.Dial(t.Context(), server.Addr(), Identity{ID: "s"}, KindRPC)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(30 * time.Second))
		if _, err := io.WriteString(conn, request); err != nil {
			t.Fatal(err)
		}
		if reply, err := io.ReadAll(conn); err != nil || !bytes.HasPrefix(reply, []byte("-ERR Protocol error")) {
			t.Errorf("%q: got %q, %v", request, reply, err)
		}
	}
}

// TestSecretsOverlap checks that nodes connect while they share any secret, and that retiring a secret closes only its connections.
func TestSecretsOverlap(t *testing.T) {
	t.Parallel()
	ahead, behind, done := newPort(t, "ahead", "c1", "old"), newPort(t, "behind", "c1", "old"), newPort(t, "done", "c1", "new")
	ahead.SetSecrets([]byte("new"), []byte("old"))
	dial := func(from, to *Port, secret string) net.Conn {
		c, err := from.Dial(t.Context(), to.Addr(), to.cfg.Self, KindRPC)
		if err == nil {
			_, err = Call(t.Context(), c, "PING")
		}
		if err != nil || !UsesSecret(c, []byte(secret)) {
			t.Fatalf("%s to %s: got %v, want a connection with the %s secret", from.cfg.Self.ID, to.cfg.Self.ID, err, secret)
		}
		return c
	}
	valid := map[net.Conn]bool{dial(ahead, behind, "old"): false, dial(behind, ahead, "old"): false, dial(ahead, done, "new"): true, dial(done, ahead, "new"): true}
	ahead.SetSecrets([]byte("new"))
	for c, want := range valid {
		if _, err := Call(t.Context(), c, "PING"); (err == nil) != want {
			t.Errorf("connection to %s: got %v, want open to be %v", From(c), err, want)
		}
	}
	if _, err := behind.Dial(t.Context(), ahead.Addr(), ahead.cfg.Self, KindRPC); !errors.Is(err, ErrRefused) {
		t.Errorf("the retired secret: got %v, want %v", err, ErrRefused)
	}
}
