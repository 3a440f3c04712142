// Package nodetest is the harness of the cluster test suites in the neighboring directories. It runs nodes in the test's process
// (Cluster), as separate processes (Process), or together with their managed servers (Site), always against real Redis servers.
package nodetest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"codis/admin"
	"codis/admin/demo"
	"codis/router/resp"
	"codis/router/resp/resptest"
	"codis/testdata/lab"
)

// Timeout bounds every wait. It is long, because tests share the machine.
const Timeout = resptest.Patience

// RelaxTimeouts raises the lease and hold-deadline settings. With the defaults, a machine stall of a few seconds would expire
// leases and fail paused requests.
func RelaxTimeouts(tb testing.TB, addr string) {
	tb.Helper()
	for _, setting := range []string{"hold-deadline", "lease"} {
		Retry(tb, addr, "CODIS.CONFIG", "SET", setting, "15s")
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

// Do sends one command on a new connection, and fails the test on an error. It retries after the errors that a machine stall
// causes: the node has no lease, the cluster has no leader, or a switchover timed out and was aborted.
func Do(tb testing.TB, addr string, args ...string) (r resp.Reply) {
	tb.Helper()
	WaitFor(tb, "a lease and a leader", func() (err error) {
		r, err = Try(tb, addr, args...)
		says := func(parts ...string) bool { return ContainsAll(err.Error(), parts) }
		if err != nil && !says(NoLease) && !says(string(admin.CodeNoLeader)) && !says("the promotion was aborted", "timed out") {
			tb.Fatalf("%s to %s: %v", strings.Join(args, " "), addr, err)
		}
		return err
	})
	return r
}

// Try sends one command on a new connection.
func Try(tb testing.TB, addr string, args ...string) (resp.Reply, error) {
	return lab.Do(tb.Context(), addr, Timeout, args...)
}

// Retry sends a command until it succeeds.
func Retry(tb testing.TB, addr string, args ...string) (r resp.Reply) {
	tb.Helper()
	WaitFor(tb, fmt.Sprintf("%.200q to succeed", args), func() (err error) {
		r, err = Try(tb, addr, args...)
		return err
	})
	return r
}

// WantError sends a command that must fail with an error that contains want.
func WantError(tb testing.TB, addr, want string, args ...string) {
	tb.Helper()
	if _, err := Try(tb, addr, args...); err == nil || !strings.Contains(err.Error(), want) {
		tb.Fatalf("%.200q: got %v, want an error with %q", args, err, want)
	}
}

// Must fails the test if err is not nil.
func Must(tb testing.TB, err error) {
	if tb.Helper(); err != nil {
		tb.Fatal(err)
	}
}

// ReadFile returns the contents of a file.
func ReadFile(tb testing.TB, path string) string {
	tb.Helper()
	return string(resptest.ReadFile(tb, path))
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
	start := time.Now()
	for {
		err := check()
		if err == nil {
			return
		}
		if time.Since(start) > Timeout {
			tb.Fatalf("timed out waiting for %s: %v", what, err)
		}
		// The conditions live in other processes, which cannot notify the test. A long wait polls less often, to leave them the CPU.
		time.Sleep(20*time.Millisecond + min(time.Since(start)/20, 100*time.Millisecond))
	}
}

// Get returns the status and body of an HTTP GET request.
func Get(tb testing.TB, url string) (status int, body string) {
	tb.Helper()
	req, err := http.NewRequestWithContext(Within(tb, Timeout), http.MethodGet, url, nil)
	Must(tb, err)
	response, err := http.DefaultClient.Do(req)
	Must(tb, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	Must(tb, err)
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

// Connect opens a connection that is closed when the test ends.
func Connect(tb testing.TB, options resp.ClientOptions) *resp.Client {
	tb.Helper()
	return resptest.Connect(tb, options)
}

// DialNode is like Connect, with default options.
func DialNode(tb testing.TB, addr string) *resp.Client {
	tb.Helper()
	return Connect(tb, resp.ClientOptions{Addr: addr, Timeout: Timeout})
}

// ChangeSetting sets replica-max-lag through a node, retrying while there is no leader.
func ChangeSetting(tb testing.TB, addr, value string) {
	tb.Helper()
	Retry(tb, addr, "CODIS.CONFIG", "SET", "replica-max-lag", value)
}

// FillKeys writes n small keys.
func FillKeys(tb testing.TB, addr string, n int) {
	tb.Helper()
	var pairs []string
	for i := range n {
		pairs = append(pairs, fmt.Sprint("key:", i), "value")
	}
	for batch := range slices.Chunk(pairs, 1000) {
		Do(tb, addr, append([]string{"MSET"}, batch...)...)
	}
}

// Form creates the groups, assigns all slots, and waits until every node votes and serves them. Each group is a list of server
// addresses, with the master first.
func Form(tb testing.TB, nodes []string, groups ...[]string) {
	tb.Helper()
	ctx := Within(tb, Timeout)
	Must(tb, errors.Join(demo.Form(ctx, nodes[0], lab.Groups(groups...)), demo.WaitVoters(ctx, nodes), demo.WaitServed(ctx, nodes)))
}

// MakeLeader transfers leadership to the node with the given ID, through the node at addr.
func MakeLeader(tb testing.TB, addr, id string) {
	tb.Helper()
	WaitFor(tb, id+" to lead", func() error {
		if _, err := Try(tb, addr, "CODIS.NODE", "TRANSFER", id); err != nil {
			return err
		}
		return Lacks(Do(tb, addr, "CODIS.INFO").Text(), "codis_leader_id:"+id+"\r")
	})
}

// ContainsAll reports whether text contains every part.
func ContainsAll(text string, parts []string) bool { return resptest.ContainsAll(text, parts...) }

// Lacks returns an error unless text contains every part.
func Lacks(text string, parts ...string) error {
	if !ContainsAll(text, parts) {
		return fmt.Errorf("%q is missing from %s", parts, text)
	}
	return nil
}

// MustDo sends a command on an open connection, and fails the test on an error.
func MustDo(t *testing.T, c *resp.Client, args ...string) resp.Reply {
	t.Helper()
	return resptest.Do(t, c, args...)
}

// WaitResult waits until the reply to a command, or its error, contains a text.
func WaitResult(tb testing.TB, addr, want string, args ...string) {
	tb.Helper()
	WaitFor(tb, fmt.Sprintf("%q in the reply to %q", want, args), func() error {
		r, err := Try(tb, addr, args...)
		return Lacks(fmt.Sprint(Flat(r), " ", err), want)
	})
}

// AwaitGet is like WantGet, but retries after any error. An incorrect value still fails the test immediately.
func AwaitGet(tb testing.TB, addr, key, want string) {
	tb.Helper()
	if got := Retry(tb, addr, "GET", key).Text(); got != want {
		tb.Fatalf("GET %s from %s: got %q, want %q", key, addr, got, want)
	}
}

// WantGet requires that a key has the given value. Like Do, it retries only while there is no lease or leader.
func WantGet(tb testing.TB, addr, key, want string) {
	tb.Helper()
	if got := Do(tb, addr, "GET", key).Text(); got != want {
		tb.Fatalf("GET %s from %s: got %.100q, want %.100q", key, addr, got, want)
	}
}

// WantText requires that text contains every part.
func WantText(tb testing.TB, text string, parts ...string) {
	tb.Helper()
	if err := Lacks(text, parts...); err != nil {
		tb.Error(err)
	}
}

// WaitText is like WaitReply, but fails the test on the same errors as Do.
func WaitText(tb testing.TB, addr, command string, texts ...string) {
	tb.Helper()
	WaitFor(tb, command, func() error { return Lacks(Flat(Do(tb, addr, strings.Fields(command)...)), texts...) })
}
