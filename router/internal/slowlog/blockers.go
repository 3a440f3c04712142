package slowlog

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"codis/migrate/fence"
	"codis/router/command"
	"codis/router/resp"
)

// When one request blocks a server, all requests behind it are slow too, and a node can't tell them apart. The server's own slow log
// names the blocker, but not its client. This file matches the two logs.

const (
	// maxSuspects is the number of slow requests per server that are kept for matching.
	maxSuspects = 2048
	// fetched is the number of entries that are read from a server's slow log at a time.
	fetched = 64
	// maxBusy is how long suspects are kept for a server that does not answer.
	maxBusy = 5 * time.Minute
	// blockerAge is how long a blocker takes precedence over other entries.
	blockerAge = time.Hour
)

// inquiry holds the slow requests of one server that may have blocked it.
type inquiry struct {
	suspects []Entry
	// oldest is when the first suspect began.
	oldest time.Time
	// fresh is the ID of the first entry that was added after the server was last queried.
	fresh int64
}

// serverEntry is an entry of a server's SLOWLOG GET.
type serverEntry struct {
	id, unix     int64
	ran          time.Duration
	args         []string
	client, name string
}

// suspectLocked keeps an entry for Investigate.
func (g *Log) suspectLocked(e Entry) {
	q := g.inquiries[e.Addr]
	if q == nil {
		if g.inquiries == nil {
			g.inquiries = map[string]*inquiry{}
		}
		q = &inquiry{oldest: e.At}
		g.inquiries[e.Addr] = q
	}
	if q.suspects = append(q.suspects, e); len(q.suspects) == 2*maxSuspects {
		slices.SortStableFunc(q.suspects, func(a, b Entry) int { return cmp.Compare(b.Server, a.Server) })
		q.suspects = slices.Delete(q.suspects, maxSuspects, len(q.suspects))
	}
}

// Suspected returns the addresses of the servers for which Investigate should be called.
func (g *Log) Suspected() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	maps.DeleteFunc(g.inquiries, func(_ string, q *inquiry) bool { return len(q.suspects) == 0 || time.Since(q.oldest) > maxBusy })
	maps.DeleteFunc(g.known, func(_ string, k known) bool { return time.Since(k.at) > maxBusy })
	return slices.Collect(maps.Keys(g.inquiries))
}

// known lists the entries of a server's slow log that Investigate has already processed. The key is an entry's ID and timestamp, because a
// restarted server reuses IDs.
type known struct {
	at      time.Time
	entries map[[2]int64]bool
}

// Investigate reads a server's slow log, and marks the requests in it as blockers. own is the name of this node's connections.
// If the server is busy or unreachable, its suspects stay for the next call.
func (g *Log) Investigate(ctx context.Context, addr string, server *resp.Client, own string) {
	replies, err := server.Pipeline(ctx, []string{"TIME"}, []string{"SLOWLOG", "GET", strconv.Itoa(fetched)})
	if err != nil || strings.HasPrefix(replies[0].Text(), "BUSY") {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	q := g.inquiries[addr]
	if q == nil || len(replies[0].Array) == 0 {
		delete(g.inquiries, addr)
		return
	}
	now, _ := strconv.ParseInt(replies[0].Array[0].Text(), 10, 64)
	done := map[[2]int64]bool{}
	for _, row := range slices.Backward(replies[1].Array) {
		logged, ok := parseServerEntry(row)
		key, ended := [2]int64{logged.id, logged.unix}, time.Now().Add(time.Duration(logged.unix-now)*time.Second)
		_, byNode := fence.ParseOwner(logged.name)
		switch done[key] = true; {
		case !ok || g.known[addr].entries[key] || ended.Before(q.oldest.Add(-2*time.Second)):
		case logged.name == own:
			done[key] = g.blameLocked(q, logged) // without a match, retry later: the reply may still be in flight
		case logged.client == "" || logged.client[0] == '?': // a command within a script, which has its own entry
		case !byNode: // the arguments of other clients' commands may be secrets
			g.addLocked(Entry{At: ended.Add(-logged.ran), Args: logged.args[:1], Server: logged.ran, Ran: logged.ran, Addr: addr, Client: logged.client, Name: logged.name})
		}
	}
	if g.known == nil {
		g.known = map[string]known{}
	}
	g.known[addr] = known{time.Now(), done}
	// The newest suspects may have run after this query, so keep them for the next call.
	q.suspects, q.fresh, q.oldest = slices.DeleteFunc(q.suspects, func(e Entry) bool { return e.id < q.fresh }), g.nextID, time.Now()
	for _, e := range q.suspects {
		if e.At.Before(q.oldest) {
			q.oldest = e.At
		}
	}
}

func parseServerEntry(row resp.Reply) (e serverEntry, ok bool) {
	f := row.Array
	if len(f) < 6 || len(f[3].Array) == 0 {
		return e, false
	}
	e = serverEntry{id: f[0].Int, unix: f[1].Int, ran: time.Duration(f[2].Int) * time.Microsecond, client: f[4].Text(), name: f[5].Text()}
	for _, arg := range f[3].Array {
		e.args = append(e.args, arg.Text())
	}
	return e, true
}

// blameLocked moves the suspect that best matches a server's entry to the top of the log, and reports whether there was one.
func (g *Log) blameLocked(q *inquiry, logged serverEntry) bool {
	best, bestScore := -1, 0
	for i, e := range q.suspects {
		if e.Server < logged.ran*9/10 && !e.Lost {
			continue
		}
		if score := e.likeness(logged.args); score > bestScore {
			best, bestScore = i, score
		}
	}
	if best < 0 {
		return false
	}
	e := q.suspects[best]
	q.suspects = slices.Delete(q.suspects, best, best+1)
	g.entries = slices.DeleteFunc(g.entries, func(other Entry) bool { return other.id == e.id })
	if e.Ran = logged.ran; e.Queues != 0 {
		e.Args = logged.args[:min(len(logged.args), 2)]
	}
	g.addLocked(e)
	return true
}

// likeness rates how well a request matches a command that a server has run, with 0 for not at all. They need not be equal: a node splits
// commands and wraps scripts, a server logs the commands of a transaction one by one, and both truncate arguments.
func (e *Entry) likeness(ran []string) int {
	const sameCommand, inTransaction, sameKeys, sameArguments = 1, 2, 3, 4
	sent, cmd := command.Lookup([]byte(e.Args[0])), command.Lookup([]byte(ran[0]))
	hasArgs := func(args []string) bool {
		return !slices.ContainsFunc(args, func(arg string) bool {
			start, _, truncated := strings.Cut(arg, "... (")
			return !slices.ContainsFunc(ran, func(a string) bool { return a == arg || truncated && strings.HasPrefix(a, start) })
		})
	}
	scripts := sent != nil && cmd != nil && sent.RunsScript() && cmd.RunsScript()
	switch {
	case e.Queues != 0 && (cmd == nil || e.Queues&Bit(cmd) != 0):
		return inTransaction
	case !scripts && !strings.EqualFold(e.Args[0], ran[0]):
		return 0
	case hasArgs(e.Args[1:]):
		return sameArguments
	case scripts && hasArgs(e.Args[2:]), sent != nil && sent.Policy == command.PolicySplit && len(ran) > 1 && slices.Contains(e.Args, ran[1]):
		return sameKeys
	}
	return sameCommand
}

// Bit returns a command's bit in Entry.Queues.
func Bit(cmd *command.Command) uint64 {
	if cmd.RunsScript() {
		return 1
	}
	return 2 << (cmd.ID % 63)
}

// blocks reports whether the entry is a recent blocker.
func (e *Entry) blocks() bool { return e.Ran > 0 && time.Since(e.At) < blockerAge }

// evictLocked removes the oldest entry that is not a recent blocker. If the older half of the log consists only of recent blockers, it
// removes the one among them that ran for the shortest time.
func (g *Log) evictLocked() {
	at := 0
	for at <= len(g.entries)/2 && g.entries[at].blocks() {
		at++
	}
	if at > len(g.entries)/2 {
		for i := range at {
			if i == 0 || g.entries[i].Ran < g.entries[at].Ran {
				at = i
			}
		}
	}
	g.entries = slices.Delete(g.entries, at, at+1)
}

// Blockers returns the requests that have blocked a server in the last hour.
func (g *Log) Blockers() []Entry {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(g.entries), func(e Entry) bool { return !e.blocks() })
}
