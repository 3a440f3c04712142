package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"codis/testdata/lab"
)

// A client's arguments are HAProxy's address and key prefixes. For each prefix P, it repeats these operations concurrently, with N
// counting from 1, and prints "P OPERATION N MILLISECONDS ok|error RESULT" for each:
//
//	plain    SET P:k N, then GET P:k
//	multi    MULTI, RPUSH P:a N, RPUSH P:b N, EXEC; the result is the difference of the two lengths
//	push     LPUSH P:q N
//	pop0..2  BRPOP P:q 1; the result is the element, if any
//	publish  PUBLISH P N
//	message  receives from a single subscription to P; the result is the message, or "subscribed" on each new connection
var (
	workers    = []string{"pop0", "pop1", "pop2"}
	operations = append([]string{"plain", "multi", "push", "publish", "message"}, workers...)
	eventLine  = regexp.MustCompile(`^(\w+) (\d+) (\d+) (ok|error) (.*)\n`)
	// refusal matches the errors for requests that had no effect. redis-py removes the error code.
	refusal = regexp.MustCompile(`CLUSTERDOWN|TRYAGAIN|EXECABORT|ClusterDownError|TryAgainError|ExecAbortError`)
)

const recoveryTimeout = time.Minute

// event is the outcome of one operation.
type event struct {
	n, result string
	ok        bool
	// slow is set from one second. The library may then have retried the request, so an error describes only the last attempt.
	slow bool
}

// load is one client's work on one group.
type load struct{ log, prefix string }

type loads []load

// history holds a load's events by operation.
type history map[string][]event

func (l load) history() history {
	text, _ := os.ReadFile(l.log) // an unreadable log shows as a lack of progress
	h := history{}
	for line := range strings.Lines(string(text)) {
		if m := eventLine.FindStringSubmatch(strings.TrimPrefix(line, l.prefix+" ")); m != nil {
			h[m[1]] = append(h[m[1]], event{n: m[2], slow: len(m[3]) > 3, ok: m[4] == "ok", result: m[5]})
		}
	}
	return h
}

// results returns the results of the successful operations.
func (h history) results(ops ...string) (results []string) {
	for _, op := range ops {
		for _, e := range h[op] {
			if e.ok && e.result != "" {
				results = append(results, e.result)
			}
		}
	}
	return results
}

// missing returns the numbers of the successful operations that are not in found.
func (h history) missing(op string, found []string) (numbers []string) {
	for _, e := range h[op] {
		if e.ok && !slices.Contains(found, e.n) {
			numbers = append(numbers, e.n)
		}
	}
	return numbers
}

// await polls check until it succeeds, and returns its last error after the timeout.
func await(ctx context.Context, timeout time.Duration, check func() error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		if err := check(); err == nil || !lab.Sleep(ctx, 250*time.Millisecond) {
			return err
		}
	}
}

// awaitProgress waits until every operation has succeeded several more times.
func (ls loads) awaitProgress(ctx context.Context, timeout time.Duration) error {
	before := map[load]history{}
	for _, l := range ls {
		before[l] = l.history()
	}
	return await(ctx, timeout, func() (err error) {
		for _, l := range ls {
			now := l.history()
			stuck := slices.DeleteFunc(slices.Clone(operations), func(op string) bool { return len(now.results(op)) >= len(before[l].results(op))+5 })
			if len(stuck) > 0 {
				err = errors.Join(err, fmt.Errorf("%s: no progress of %v", l.prefix, stuck))
			}
		}
		return err
	})
}

// backlog returns jobs that keep the workers busy for about two seconds, so that pops are in flight when the failure begins.
func backlog() (jobs []string) {
	for i := range 200 {
		jobs = append(jobs, fmt.Sprint("backlog", i))
	}
	return jobs
}

func (ls loads) pushBacklog(ctx context.Context, addr string) error {
	for _, l := range ls {
		if _, err := lab.Do(ctx, addr, recoveryTimeout, append([]string{"LPUSH", l.prefix + ":q"}, backlog()...)...); err != nil {
			return err
		}
	}
	lab.Sleep(ctx, 300*time.Millisecond) // for replication
	return nil
}

// checkNoErrors checks that no request has failed. Subscribers may be disconnected.
func (ls loads) checkNoErrors() (err error) {
	for _, l := range ls {
		for op, events := range l.history() {
			if i := slices.IndexFunc(events, func(e event) bool { return !e.ok }); i >= 0 && op != "message" {
				err = errors.Join(err, fmt.Errorf("%s: %s failed on a healthy group: %s", l.prefix, op, events[i].result))
			}
		}
	}
	return err
}

// check compares the load's requests so far with their effects.
func (l load) check(ctx context.Context, addr string, f failure) error {
	sent := l.history()
	list, err := lab.Do(ctx, addr, recoveryTimeout, "LRANGE", l.prefix+":a", "0", "-1")
	if err != nil {
		return err
	}
	var committed []string
	for _, n := range list.Array {
		committed = append(committed, n.Text())
	}
	return await(ctx, 10*time.Second, func() (err error) { // the last jobs and messages may be in flight
		for _, text := range f.violations(sent, l.history(), committed) {
			err = errors.Join(err, fmt.Errorf("%s: %s", l.prefix, text))
		}
		return err
	})
}

func (f failure) violations(sent, received history, committed []string) (found []string) {
	limit := func(most int, what string, items []string) {
		if len(items) > most {
			found = append(found, fmt.Sprintf("%d %s: %v", len(items), what, items[:min(len(items), 10)]))
		}
	}
	inFlight := 0
	if f.lossy {
		inFlight = 1
	}
	popped := received.results(workers...)
	limit(inFlight, "GETs did not return the value just set", sent.missing("plain", sent.results("plain")))
	limit(0, "transactions were not atomic", slices.DeleteFunc(sent.results("multi"), func(r string) bool { return r == "0" }))
	limit(inFlight, "transactions were lost", sent.missing("multi", committed))
	lost := slices.DeleteFunc(backlog(), func(job string) bool { return slices.Contains(popped, job) })
	limit(inFlight*(1+len(workers)), "jobs were lost", append(lost, sent.missing("push", popped)...))
	for op, effects := range map[string][]string{"multi": committed, "push": popped} {
		var ran []string
		for _, e := range sent[op] {
			if !e.slow && refusal.MatchString(e.result) && !strings.Contains(e.result, "unknown") && slices.Contains(effects, e.n) {
				ran = append(ran, e.n)
			}
		}
		limit(0, "refused "+op+" operations have run", ran)
	}
	// A gap must be followed by a reconnect, so none may remain after the current connection's first message.
	messages := received.results("message")
	for slices.Contains(messages, "subscribed") {
		messages = messages[slices.Index(messages, "subscribed")+1:]
	}
	if first := slices.IndexFunc(sent["publish"], func(e event) bool { return len(messages) > 0 && e.n == messages[0] }); first >= 0 {
		limit(0, "messages were lost without a disconnect", history{"publish": sent["publish"][first:]}.missing("publish", messages))
	}
	return found
}
