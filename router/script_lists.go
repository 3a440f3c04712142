package router

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"codis/raftstore/topology"
	"codis/router/acl"
	"codis/router/affinity"
	"codis/router/command"
	"codis/router/internal/scripts"
	"codis/router/resp"
)

// A rule for a prefix does not place the keys that have a hash tag after it, so KEYS or SCAN in a script would miss them. The fence
// therefore permits only the patterns for which the node has just searched all groups and found no such key.

// maxPatterns is the most patterns that are searched for one call. Beyond that, the prefixes of its scope stand in for them.
const maxPatterns = 8

// listing holds the patterns of a waiting call.
type listing struct {
	// seen lists them, and searched counts those that are done.
	seen     []listedPattern
	searched int
	// cleared is scripts.Plan.Cleared.
	cleared map[int][]string
}

type listedPattern struct {
	db   int
	text string
	// guessed is set if the call may not use the pattern, so that a foreign key is no reason to refuse it.
	guessed bool
}

func (ls *listing) add(p listedPattern) {
	if !slices.Contains(ls.seen, p) {
		ls.seen = append(ls.seen, p)
	}
}

// noteLists adds the patterns of a report.
func (c *scriptCall) noteLists(ls *listing, report *scripts.Report) {
	h, db := c.history, c.DB
	for _, args := range report.Commands {
		if isSelect(args) {
			db, _ = strconv.Atoi(string(args[1]))
		} else if string(args[0]) == "keys" && len(ls.seen) < maxPatterns {
			h.lists = true
			ls.add(listedPattern{db: db, text: string(args[1])})
		}
	}
	if h.listsLate || h.lists && (report.Partial || len(ls.seen) >= maxPatterns) {
		for _, one := range c.AppendScope(nil, c.g.l.table.Placement, c.DB) {
			if one.Kind == topology.SelectPrefix && !one.Excludes {
				ls.add(listedPattern{c.DB, acl.EscapeGlob(one.Text) + "*", !h.listsLate})
			}
		}
	}
}

// awaitCleared reports whether all patterns of the call have been searched. If not, it pauses the session.
func (c *scriptCall) awaitCleared() bool {
	l, w := c.g.l, c.waited
	if c.history.lists && c.DB != c.b.key.db() { // after SELECT in a transaction, there is no rehearsal
		w = c.wait()
		c.noteLists(&w.listing, &scripts.Report{Partial: true})
	}
	for ; w != nil && w.searched < len(w.seen); w.searched++ {
		p := w.seen[w.searched]
		if _, whole := l.table.Placement.DatabaseSlot(p.db); whole {
			continue
		}
		if c.s.pending > 0 { // they may create such a key
			return c.s.awaitReplies()
		}
		c.search(p)
		return false
	}
	return true
}

// search clears a pattern, or finds that the call needs its whole database.
func (c *scriptCall) search(p listedPattern) {
	l, w, placement := c.g.l, c.waited, c.g.l.table.Placement
	scope, run := c.AppendScope(nil, placement, p.db), affinity.NewScriptRun(placement, c.Request)
	reader, resume := c.s.keyReader(p.db), c.s.awaitStep("search")
	prefix := p.text[:strings.IndexAny(p.text+"*", `*?[\`)]
	l.r.spawn(func(ctx context.Context) {
		found := false
		err := reader.Walk(ctx, prefix+"*}*", func(key string) bool {
			found = command.Glob(p.text, key) && !scope.Includes([]byte(key))
			return !found
		})
		l.post(func() {
			defer resume()
			switch {
			case err != nil:
				w.failure = resp.AppendError(nil, "ERR the script was not run, because its KEYS or SCAN needs all groups: "+err.Error())
			case !found:
				if w.searched++; w.cleared == nil {
					w.cleared = map[int][]string{}
				}
				w.cleared[p.db] = append(w.cleared[p.db], p.text)
			case p.guessed, w.stray != nil:
				w.searched, w.complete = w.searched+1, false
			default:
				run.AccessAll(nil, [][][]byte{{[]byte("select"), []byte(strconv.Itoa(p.db))}, {[]byte("dbsize")}})
				w.stray = run
			}
		})
	})
}
