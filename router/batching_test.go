package router

import (
	"fmt"
	"math"
	"strings"
	"testing"

	"codis/router/resp"
	"codis/router/resp/resptest"
)

func TestTransactionRepliesShareOneWrite(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 1, Config{Loops: 1}, "backend-timeout", "1h")
	alone, afterPing := dialWire(t, r), dialWire(t, r)
	alone.wantReply(okText, "SET", "a", "0")
	servers[0].Pause(t)
	alone.send("MULTI\r\nINCR a\r\nEXEC\r\n")
	afterPing.send("PING\r\nMULTI\r\nINCR b\r\nEXEC\r\n")
	afterPing.wantNext("+PONG\r\n") // a stalled transaction delays no earlier reply
	alone.wantNoReply()
	servers[0].Continue(t)
	for _, want := range []string{okText, queuedText, "*1\r\n:1\r\n"} {
		alone.wantNext(want)
		afterPing.wantNext(want)
	}
}

func TestSubscriptionsOfOneRoundShareOneCommand(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 2, Config{Loops: 1})
	w := dialWire(t, r)
	w.send("SUBSCRIBE a\r\nSUBSCRIBE b\r\nSUBSCRIBE c\r\n")
	for i, name := range []string{"a", "b", "c"} {
		w.wantNext(fmt.Sprintf("*3\r\n%s%s:%d\r\n", bulk("subscribe"), bulk(name), i+1))
	}
	for _, server := range servers {
		resptest.WaitFor(t, "the subscriptions", func() bool {
			n, err := server.Client(t).Do(t.Context(), "PUBLISH", "c", "x")
			return err == nil && n.Int == 1
		})
		// The first call is for the cluster's own channels.
		if got := resp.ParseInfo(server.Do(t, "INFO", "commandstats"))["cmdstat_subscribe"]; !strings.HasPrefix(got, "calls=2,") {
			t.Errorf("SUBSCRIBE on the server: got %s, want 2 calls", got)
		}
	}
}

// TestPostponedAttemptChangesNoReply sends BRPOP while another client is still blocked on the same busy queues.
func TestPostponedAttemptChangesNoReply(t *testing.T) {
	t.Parallel()
	r, _ := newCluster(t, 2, Config{Loops: 1})
	for i, c := range []struct{ before, timeout, want string }{
		{"LPUSH $L l l l;LPUSH $H h h h", "0", bulk("h")},
		{"LPUSH $L l l", "0.001", bulk("l")},
		{"SET $H text", "0", "-WRONGTYPE"},
		{"PING", "0.001", "*-1\r\n"},
	} {
		names := strings.NewReplacer("$H", keysOf(r, 1, 1, fmt.Sprint("high", i))[0], "$L", keysOf(r, 2, 1, fmt.Sprint("low", i))[0], ";", "\r\n")
		first, second := dialWire(t, r), dialWire(t, r)
		first.send(names.Replace("BRPOP $H $L 0;"))
		waitBlocked(t, r, 1)
		_ = r.eachLoop(t.Context(), func(l *loop) {
			for q := range l.blocker.all {
				q.busyUntil = math.MaxInt64
			}
		})
		second.send(names.Replace(c.before + ";BRPOP $H $L " + c.timeout + ";"))
		for range strings.SplitSeq(c.before, ";") {
			second.read()
		}
		second.wantNextPart(c.want)
		_ = first.conn.Close()
		waitBlocked(t, r, 0)
	}
}

func TestOnePushServesManyClientsInFewRoundTrips(t *testing.T) {
	t.Parallel()
	r, servers := newCluster(t, 1, Config{Loops: 1})
	push, workers := []string{"RPUSH", "jobs"}, []*wire(nil)
	for i := range maxOffers + 6 {
		push, workers = append(push, fmt.Sprint(i)), append(workers, dialWire(t, r))
		workers[i].send("BLPOP jobs 0\r\n")
		waitBlocked(t, r, i+1)
	}
	servers[0].Do(t, "CONFIG", "RESETSTAT")
	servers[0].Do(t, push...)
	for i, w := range workers {
		w.wantNext("*2\r\n" + bulk("jobs") + bulk(fmt.Sprint(i)))
	}
	var reads int
	if _, err := fmt.Sscan(resp.ParseInfo(servers[0].Do(t, "INFO", "stats"))["total_reads_processed"], &reads); err != nil || reads > len(workers)/2 {
		t.Errorf("the server has read %d times for %d elements (%v)", reads, len(workers), err)
	}
}
