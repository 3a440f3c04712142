package wire

import (
	"bufio"
	"fmt"
	"net"
	"os"
	"testing"
	"time"

	"codis/router/resp/resptest"
	"codis/testdata/lab"
)

// newEcho starts a line echo server behind a proxy. It returns the proxy's address and a channel of the lines that the server
// receives.
func newEcho(t *testing.T) (n *Net, addr string, got chan string) {
	t.Helper()
	server := resptest.Listen(t, "tcp", "127.0.0.1:0")
	got = make(chan string, 100)
	go func() { // exits when the listener is closed
		for {
			c, err := server.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				for in := bufio.NewScanner(c); in.Scan(); fmt.Fprintln(c, in.Text()) {
					got <- in.Text()
				}
			}()
		}
	}()
	port, err := lab.FreePort()
	if err != nil {
		t.Fatal(err)
	}
	addr = lab.Address(port)
	n = New(func() map[int]string { return map[int]string{os.Getpid(): "me"} })
	t.Cleanup(func() { n.Close(); server.Close() })
	if err := n.Proxy("echo", addr, server.Addr().String()); err != nil {
		t.Fatal(err)
	}
	return n, addr, got
}

type client struct {
	net.Conn
	in *bufio.Reader
}

func dial(t *testing.T, addr string) client {
	t.Helper()
	c := resptest.Dial(t, "tcp", addr)
	return client{c, bufio.NewReader(c)}
}

// echo sends a line and waits up to timeout for the reply.
func (c client) echo(text string, timeout time.Duration) error {
	if _, err := fmt.Fprintln(c, text); err != nil {
		return err
	}
	return c.receive(timeout)
}

func (c client) receive(timeout time.Duration) error {
	c.SetReadDeadline(time.Now().Add(timeout))
	_, err := c.in.ReadString('\n')
	return err
}

const short, long = 150 * time.Millisecond, time.Minute

func TestFreezeDeliversLate(t *testing.T) {
	n, addr, got := newEcho(t)
	c := dial(t, addr)
	if err := c.echo("one", long); err != nil {
		t.Fatal(err)
	}
	<-got
	heal := n.Apply(Fault{Kind: Freeze, From: "me", To: "echo"})
	if err := c.echo("two", short); err == nil {
		t.Error("a reply arrived over a frozen link")
	}
	c.Close()
	heal()
	select {
	case text := <-got:
		if text != "two" {
			t.Errorf("got %q", text)
		}
	case <-time.After(long):
		t.Error("what was sent before the close did not arrive after the fault")
	}
}

func TestFreezeReplies(t *testing.T) {
	n, addr, got := newEcho(t)
	c := dial(t, addr)
	heal := n.Apply(Fault{Kind: FreezeReplies, To: "echo"})
	if err := c.echo("one", short); err == nil {
		t.Error("a reply came")
	}
	if text := <-got; text != "one" {
		t.Errorf("got %q", text)
	}
	heal()
	if err := c.receive(long); err != nil {
		t.Error(err)
	}
}

func TestResetAndOthersLinks(t *testing.T) {
	n, addr, _ := newEcho(t)
	c := dial(t, addr)
	if err := c.echo("one", long); err != nil {
		t.Fatal(err)
	}
	healOther := n.Apply(Fault{Kind: Reset, From: "another process"})
	if err := c.echo("two", long); err != nil {
		t.Errorf("another process's fault: %v", err)
	}
	healOther()
	heal := n.Apply(Fault{Kind: Reset})
	if err := c.receive(long); err == nil {
		t.Error("the connection survived")
	}
	if again, err := net.Dial("tcp", addr); err == nil { // the dial itself may be reset
		if err := (client{again, bufio.NewReader(again)}).echo("three", long); err == nil {
			t.Error("a new connection works")
		}
		again.Close()
	}
	heal()
	if err := dial(t, addr).echo("four", long); err != nil {
		t.Error(err)
	}
}

func TestDelay(t *testing.T) {
	n, addr, _ := newEcho(t)
	c := dial(t, addr)
	n.Apply(Fault{Kind: Delay, Delay: 60 * time.Millisecond})
	begin := time.Now()
	if err := c.echo("one", long); err != nil {
		t.Fatal(err)
	}
	if took := time.Since(begin); took < 120*time.Millisecond {
		t.Errorf("took %v, want 60 ms each way", took)
	}
}
