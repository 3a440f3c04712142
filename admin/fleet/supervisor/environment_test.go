package supervisor

import (
	"crypto/x509"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"strings"
	"testing"

	"codis/migrate/redis"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/router/secure"
	"codis/router/secure/securetest"
)

func TestTLSReplicaAnnouncesItsPortToPlainMaster(t *testing.T) {
	resptest.Reference(t)
	f := newFixture(t)
	master := resptest.StartRedis(t, "--repl-diskless-sync-delay", "0")
	f.cfg.TLS, f.state.Settings["backend-tls"] = securetest.NewAuthority(t).Issue(t, nil), "optional"
	var replica string
	resptest.WaitFor(t, "the replica to connect", func() bool {
		if _, running := f.dir.process(); !running { // retry if another test took the port
			f.movePort()
			binary, conf, err := f.prepare(t.Context(), f.state, *f.record)
			if err == nil {
				_, err = f.dir.start(System, binary.Path, func() (string, error) {
					return conf + fmt.Sprintln("replicaof 127.0.0.1", master.Port), f.cfg.copyCertificates(f.state, f.dir)
				})
			}
			if err != nil {
				t.Log(err)
			}
		}
		replica = resp.ParseInfo(master.Do(t, "INFO"))["slave0"]
		return replica != ""
	})
	if _, port, _ := net.SplitHostPort(f.record.Addr); !strings.Contains(replica, "port="+port+",") {
		t.Errorf("the master lists %s, want port %s", replica, port)
	}
}

func TestFullDiskIsReported(t *testing.T) {
	f := newFixture(t)
	f.cfg.Capacity, f.cfg.Logger, f.cfg.Changed = 1, f.log, func() {}
	v, err := New(f.cfg)
	if err != nil {
		t.Fatal(err)
	}
	for _, v.minFreeDisk = range []uint64{math.MaxUint64, 1} {
		v.Refresh(t.Context())
		if r, want := v.Report(), v.minFreeDisk > 1; r.DiskFull != want || strings.Contains(r.Problem, "is full") != want {
			t.Errorf("with a minimum of %d bytes: %+v", v.minFreeDisk, r)
		}
	}
}

func TestLogTailAfterRotation(t *testing.T) {
	d := directory(t.TempDir())
	if err := d.write(logFile, strings.Repeat("\n", maxLogSize)+"last line\n"); err != nil {
		t.Fatal(err)
	}
	d.rotateLog()
	if got := d.logTail(); !strings.HasSuffix(got, "redis.log.1 ends with: last line") {
		t.Errorf("got %q", got)
	}
}

func TestServerLoadsRenewedCertificate(t *testing.T) {
	resptest.Reference(t)
	f, ca := newFixture(t), securetest.NewAuthority(t)
	f.cfg.TLS = ca.Issue(t, securetest.Expired)
	f.state.Settings["backend-tls"], f.state.Settings["backend-tls-ca-cert-file"] = "yes", ca.File
	connect := func() error {
		c, err := redis.Dial(t.Context(), Target(f.state, *f.record))
		if err == nil {
			c.Close()
		}
		return err
	}
	f.until("the expired certificate", func() bool { return errors.Is(connect(), secure.ErrCertificate) && f.PID != 0 })
	pid := f.PID

	f.tlsStamp = "" // as after a restart of the node
	ca.Renew(t, f.cfg.TLS, nil)
	f.up()

	// While the key does not match, the server keeps its certificate.
	next := securetest.NewAuthority(t)
	files := next.Issue(t, nil)
	if err := os.Rename(files.Key, f.cfg.TLS.Key); err != nil {
		t.Fatal(err)
	}
	if f.check(t.Context()); connect() != nil || f.Error != "" {
		t.Fatalf("with a mismatched key: %v, status %+v", connect(), f.Status)
	}
	// It also keeps it while the nodes would reject the new one.
	wantKept := func(why string) {
		t.Helper()
		f.check(t.Context())
		if f.check(t.Context()); connect() != nil || !strings.Contains(f.Error, why) {
			t.Fatalf("got %v and status %+v, want a connection and an error with %q", connect(), f.Status, why)
		}
	}
	if err := os.Rename(files.Cert, f.cfg.TLS.Cert); err != nil {
		t.Fatal(err)
	}
	wantKept("not signed by")
	ca.Renew(t, f.cfg.TLS, func(c *x509.Certificate) { c.IPAddresses = nil })
	wantKept("not for 127.0.0.1")
	next.Renew(t, f.cfg.TLS, nil)
	if err := os.Rename(next.File, ca.File); err != nil {
		t.Fatal(err)
	}
	f.until("the certificate of the new CA", func() bool { return connect() == nil })
	if f.PID != pid || f.Error != "" {
		t.Errorf("got %+v, want process %d without an error", f.Status, pid)
	}
}
