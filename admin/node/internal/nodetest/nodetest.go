// Package nodetest is the harness of the cluster test suites in the neighboring directories. It runs nodes in the test's process
// (Cluster), as separate processes (Process), or together with their managed servers (Site), always against real Redis servers.
package nodetest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"codis/admin"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/testdata/lab"
)

func ContainsAll(text string, parts []string) bool {
	for _, part := range parts {
		if !strings.Contains(text, part) {
			return false
		}
	}
	return true
}

func MustDo(t *testing.T, c *resp.Client, args ...string) resp.Reply {
	t.Helper()
	r, err := c.Do(t.Context(), args...)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func DialNode(tb testing.TB, addr string) *resp.Client {
	tb.Helper()
	client, err := resp.Dial(tb.Context(), resp.ClientOptions{Addr: addr, Timeout: Timeout})
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { client.Close() })
	return client
}

func Lacks(text string, parts ...string) error {
	if !ContainsAll(text, parts) {
		return fmt.Errorf("%q is missing from %s", parts, text)
	}
	return nil
}

// WaitResult waits until the reply to a command, or its error, contains a text.
func WaitResult(tb testing.TB, addr, want string, args ...string) {
	tb.Helper()
	WaitFor(tb, fmt.Sprintf("%q in the reply to %q", want, args), func() error {
		r, err := Try(tb, addr, args...)
		if got := fmt.Sprint(Flat(r), " ", err); !strings.Contains(got, want) {
			return fmt.Errorf("got %s", got)
		}
		return nil
	})
}

const Timeout = resptest.Patience

// RelaxTimeouts raises the lease and hold-deadline settings. With the defaults, a machine stall of a few seconds would expire
// leases and fail paused requests.
func RelaxTimeouts(tb testing.TB, addr string) {
	tb.Helper()
	for _, setting := range []string{"hold-deadline", "lease"} {
		Do(tb, addr, "CODIS.CONFIG", "SET", setting, "15s")
	}
}

// FreeAddr returns a loopback address that is reserved until the test ends.
func FreeAddr(tb testing.TB) string { return lab.Address(resptest.FreePort(tb)) }

// Within returns the test's context with a timeout.
func Within(tb testing.TB, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(tb.Context(), d)
	tb.Cleanup(cancel)
	return ctx
}

// NoLease is part of the error that a node without a lease returns.
const NoLease = "it has no lease"

// Do sends one command on a new connection, and fails the test on an error. It retries while the node has no lease or the cluster
// has no leader, which a machine stall can cause.
func Do(tb testing.TB, addr string, args ...string) (r resp.Reply) {
	tb.Helper()
	WaitFor(tb, "a lease and a leader", func() (err error) {
		r, err = Try(tb, addr, args...)
		if err != nil && !strings.Contains(err.Error(), NoLease) && !strings.Contains(err.Error(), string(admin.CodeNoLeader)) {
			tb.Fatalf("%s to %s: %v", strings.Join(args, " "), addr, err)
		}
		return err
	})
	return r
}

func Try(tb testing.TB, addr string, args ...string) (resp.Reply, error) {
	ctx, cancel := context.WithTimeout(tb.Context(), Timeout)
	defer cancel()
	client, err := resp.Dial(ctx, resp.ClientOptions{Addr: addr})
	if err != nil {
		return resp.Reply{}, err
	}
	defer client.Close()
	return client.Do(ctx, args...)
}

// ExportTopology returns a node's topology in the format of CODIS.EXPORT.
func ExportTopology(tb testing.TB, addr string) string {
	tb.Helper()
	return Do(tb, addr, "CODIS.EXPORT").Text()
}

// Flat formats a reply as one line.
func Flat(r resp.Reply) string {
	if r.Kind != resp.KindArray {
		return r.Text() + " "
	}
	var b strings.Builder
	for _, item := range r.Array {
		b.WriteString(Flat(item))
	}
	return "[" + b.String() + "]"
}

// WaitFor polls until check returns nil, and fails the test with the last error after a timeout.
func WaitFor(tb testing.TB, what string, check func() error) {
	tb.Helper()
	end := time.Now().Add(Timeout)
	for {
		err := check()
		if err == nil {
			return
		}
		if time.Now().After(end) {
			tb.Fatalf("waited too long for %s: %v", what, err)
		}
		time.Sleep(20 * time.Millisecond) // the conditions live in other processes, which cannot notify the test
	}
}

func Get(tb testing.TB, url string) (status int, body string) {
	tb.Helper()
	req, err := http.NewRequestWithContext(Within(tb, Timeout), http.MethodGet, url, nil)
	if err != nil {
		tb.Fatal(err)
	}
	response, err := http.DefaultClient.Do(req)
	if err != nil {
		tb.Fatal(err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		tb.Fatal(err)
	}
	return response.StatusCode, string(text)
}

// SameTopology returns an error if any node's topology differs from that of the first. Callers must compare all nodes on each
// attempt, because the leader also changes the topology on its own.
func SameTopology(tb testing.TB, addrs []string) error {
	tb.Helper()
	want := ExportTopology(tb, addrs[0])
	for _, addr := range addrs[1:] {
		if got := ExportTopology(tb, addr); got != want {
			return fmt.Errorf("node at %s: got %s, want %s", addr, got, want)
		}
	}
	return nil
}

// ChangeSetting sets replica-max-lag through a node, retrying while there is no leader.
func ChangeSetting(tb testing.TB, addr, value string) {
	tb.Helper()
	WaitFor(tb, "a leader", func() error {
		_, err := Try(tb, addr, "CODIS.CONFIG", "SET", "replica-max-lag", value)
		return err
	})
}

// FillKeys writes n small keys.
func FillKeys(tb testing.TB, addr string, n int) {
	tb.Helper()
	client, err := resp.Dial(tb.Context(), resp.ClientOptions{Addr: addr, Timeout: Timeout})
	if err != nil {
		tb.Fatal(err)
	}
	defer client.Close()
	var sets [][]string
	for i := range n {
		if sets = append(sets, []string{"SET", fmt.Sprint("key:", i), "value"}); len(sets) < 500 && i+1 < n {
			continue
		}
		replies, err := client.Pipeline(tb.Context(), sets...)
		if err != nil {
			tb.Fatal(err)
		}
		for _, reply := range replies {
			if err := reply.Err(); err != nil {
				tb.Fatal(err)
			}
		}
		sets = sets[:0]
	}
}

func Connect(t *testing.T, options resp.ClientOptions) *resp.Client {
	t.Helper()
	client, err := resp.Dial(Within(t, Timeout), options)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}

// WaitReply waits until the reply to a command contains all texts.
func WaitReply(t *testing.T, addr, command string, texts ...string) {
	t.Helper()
	WaitFor(t, fmt.Sprintf("%q in %s", texts, command), func() error {
		reply, err := Try(t, addr, strings.Fields(command)...)
		if err == nil && !ContainsAll(Flat(reply), texts) {
			err = errors.New(Flat(reply))
		}
		return err
	})
}
