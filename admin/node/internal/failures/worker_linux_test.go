package failures_test

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp"
)

// worker behaves like a client library: it keeps its connection after an error, and tries the next node after a disconnect. It has no timeout.
type worker struct {
	state
	c   *cluster
	ctx context.Context
	// key is in the worker's group, and far in the other one.
	group    int
	key, far string

	conn net.Conn
	in   *bufio.Reader
	// isNew is set in a connection's first round, and failed after an error in this round.
	isNew, failed bool
	// n numbers the rounds. jobs holds those that were received, and outcomes says for a round's write whether it must have run or must not.
	n        int
	jobs     map[int]bool
	outcomes map[string]bool
	// pushes holds the unread push messages.
	pushes []string

	lastError atomic.Value
	mu        sync.Mutex
	counts    map[string]int
}

func (w *worker) String() string { return fmt.Sprintf("%s on group %d", w.name, w.group) }

func (w *worker) count(counter string, add int) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.counts[counter] += add
	return w.counts[counter]
}

func (w *worker) errorf(format string, args ...any) {
	if w.count("reports", 1) <= 2 {
		w.c.Errorf("%s: %s (last error: %v)", w, fmt.Sprintf(format, args...), w.lastError.Load())
	}
}

func (w *worker) addr() string { return w.c.nodes[(2+w.count("disconnects", 0))%3].Addr }

// disconnect is the panic that ends a round.
type disconnect struct{ error }

func must[T any](value T, err error) T {
	if err != nil {
		panic(disconnect{err})
	}
	return value
}

func (w *worker) runRound() {
	defer func() {
		if cause := recover(); cause != nil {
			if w.lastError.Store(cause.(disconnect).Error()); w.conn != nil {
				w.conn.Close()
			}
			if w.conn, w.pushes = nil, nil; w.ctx.Err() == nil {
				w.count("disconnects", 1)
			}
		}
	}()
	if w.n, w.isNew, w.failed = w.count("attempts", 1), w.conn == nil, false; w.isNew {
		conn := must(must(resp.Dial(w.ctx, resp.ClientOptions{Addr: w.addr(), Protocol: w.protocol})).Detach())
		context.AfterFunc(w.ctx, func() { conn.Close() })
		w.conn, w.in = conn, bufio.NewReader(conn)
	}
	if w.round(w); !w.failed {
		w.count("rounds", 1)
	} else if got := w.do("CLIENT INFO").Text(); !strings.Contains(got, "multi=-1") && !strings.Contains(got, "max number of clients") {
		w.errorf("the state after an error is %q", got)
	}
}

// parse splits commands at semicolons, and replaces $K, $F and $N with key, far and n.
func (w *worker) parse(commands string) (all [][]string) {
	for line := range strings.SplitSeq(strings.NewReplacer("$K", w.key, "$F", w.far, "$N", strconv.Itoa(w.n)).Replace(commands), ";") {
		all = append(all, strings.Fields(line))
	}
	return all
}

// do sends a pipeline, and returns the last reply.
func (w *worker) do(commands string) (last resp.Reply) {
	for range w.send(commands) {
		for last = w.receive(); last.Kind == resp.KindPush && !strings.HasSuffix(last.Array[0].Text(), "subscribe"); last = w.receive() {
			w.pushes = append(w.pushes, strings.Join(last.Strings(), " "))
		}
	}
	w.note(last.Err())
	return last
}

func (w *worker) send(commands string) (n int) {
	var frames []byte
	for _, args := range w.parse(commands) {
		frames, n = resp.AppendCommandStrings(frames, args...), n+1
	}
	must(w.conn.Write(frames))
	return n
}

func (w *worker) receive() resp.Reply {
	var frame []byte
	for {
		frame = append(frame, must(w.in.ReadBytes('\n'))...)
		if must(new(resp.ReplyScanner).Next(frame)) > 0 {
			reply, _, err := resp.ParseReply(frame)
			return must(reply, err)
		}
	}
}

func (w *worker) note(err error) {
	if err != nil {
		w.failed = true
		w.lastError.Store(err.Error())
		w.count("errors", 1)
	}
}

// elsewhere runs a command as another client, and reports whether it has returned a positive number.
func (w *worker) elsewhere(command string) bool {
	reply, err := nodetest.Try(w.c, w.c.nodes[0].Addr, w.parse(command)[0]...)
	w.note(err)
	w.failed = w.failed || reply.Int <= 0
	return reply.Int > 0
}

// awaitPush waits for a push message. If it was lost without a disconnect, the worker never completes another round.
func (w *worker) awaitPush(part string) {
	for !slices.ContainsFunc(w.pushes, func(text string) bool { return strings.Contains(text, part) }) {
		w.pushes = []string{strings.Join(w.receive().Strings(), " ")}
	}
	w.pushes = nil
}

// wrote records the outcome of the round's RPUSH $K $N.
func (w *worker) wrote(reply resp.Reply) {
	if !strings.Contains(reply.Text(), "outcome unknown") {
		w.outcomes[strconv.Itoa(w.n)] = reply.Err() == nil && !reply.IsNil()
	}
}

// audit compares the data with what the worker was told.
func (w *worker) audit() {
	newest, f := 0, w.c.failure
	for job := range w.jobs {
		newest = max(newest, job)
	}
	if lost, told := newest-len(w.jobs), w.count("errors", 0)+w.count("disconnects", 0); lost > told || lost > 0 && f.keepsJobs {
		w.errorf("%d jobs were lost, with %d errors and disconnects", lost, told)
	}
	if len(w.outcomes) == 0 {
		return
	}
	runs := map[string]int{}
	nodetest.WaitFor(w.c, "the data", func() error {
		replies, err := nodetest.DialNode(w.c, w.addr()).Pipeline(w.c.Context(), w.parse("SELECT "+cmp.Or(w.db, "0")+"; READWRITE; LRANGE $K 0 -1")...)
		if err != nil {
			return err
		}
		for _, n := range replies[2].Strings() {
			runs[n]++
		}
		return replies[2].Err()
	})
	for n, acknowledged := range w.outcomes {
		if runs[n] > 1 || runs[n] == 1 && !acknowledged || runs[n] == 0 && acknowledged && !(f.failsOver && w.group == 1) {
			w.errorf("write %s ran %d times; acknowledged: %t", n, runs[n], acknowledged)
		}
	}
}
