package trial

import (
	"context"
	"fmt"
	"slices"
	"time"

	"codis/router/command"
	"codis/router/resp"
	"codis/testdata/lab"
)

// deed is a write to an object that was done, or may have been done.
type deed struct {
	cmd        []string
	reply      string
	begin, end int64
	unknown    bool // only the last deed can be unknown
}

// sighting is what a reader saw of an object.
type sighting struct {
	digest     string
	begin, end int64
}

// judge finds out whether failovers explain what readers saw of an object. It repeats the
// object's writes at a redis-server of its own. At each failover it takes the last writes
// back, as few as are needed.
type judge struct {
	conn *resp.Client
	o    *object
}

// maxReplays bounds how many ways are tried for one object.
const maxReplays = 3000

// cut is a failover in the course of an object: after how many deeds it came, and how
// many of them it took back.
type cut struct {
	promotion  promotion
	at, undone int
}

// explain returns the possible way with the fewest lost acknowledged writes.
func (j judge) explain(ctx context.Context, promotions []promotion) (w way, ok bool, err error) {
	for tried, w := range j.ways(promotions) {
		if tried > maxReplays {
			return way{}, false, fmt.Errorf("more than %d ways", maxReplays)
		}
		if ok, err := j.try(ctx, w); ok || err != nil {
			return w, ok, err
		}
	}
	return way{}, false, nil
}

// lost counts the acknowledged deeds that the cut took back.
func (c cut) lost(deeds []deed) int {
	n := 0
	for _, d := range deeds[c.at-c.undone : c.at] {
		if !d.unknown {
			n++
		}
	}
	return n
}

// taken counts those of them that took something away. They are answered even when too
// few replicas have them, so durability does not speak for them.
func (c cut) taken(deeds []deed) int {
	n := 0
	for _, d := range deeds[c.at-c.undone : c.at] {
		if !d.unknown && command.Lookup([]byte(d.cmd[0])).Flags&command.FlagTakes != 0 {
			n++
		}
	}
	return n
}

// way is one possible course of the object's writes and of the failovers between them.
type way struct {
	deeds []deed
	cuts  []cut
	lost  int
}

// ways returns all ways, those with the fewest losses first.
func (j judge) ways(promotions []promotion) []way {
	all := ways(j.o.deeds, nil, promotions)
	if n := len(j.o.deeds); n > 0 && j.o.deeds[n-1].unknown {
		all = append(all, ways(j.o.deeds[:n-1], nil, promotions)...)
	}
	slices.SortStableFunc(all, func(a, b way) int { return a.lost - b.lost })
	return all
}

func ways(deeds []deed, cuts []cut, promotions []promotion) []way {
	if len(promotions) == 0 {
		w := way{deeds: deeds, cuts: cuts}
		for _, c := range cuts {
			w.lost += c.lost(deeds)
		}
		return []way{w}
	}
	var all []way
	t := promotions[0]
	least := 0
	if len(cuts) > 0 {
		least = cuts[len(cuts)-1].at
	}
	for at := least; at <= len(deeds); at++ {
		if at > 0 && deeds[at-1].begin > t.end {
			break // the deed before was sent to the new master
		}
		if at < len(deeds) && !deeds[at].unknown && deeds[at].end < t.begin {
			continue // the next deed was answered by the old master
		}
		for undone := 0; at-undone >= least && (undone == 0 || deeds[at-undone].unknown || deeds[at-undone].end >= t.since); undone++ {
			all = append(all, ways(deeds, append(slices.Clone(cuts), cut{t, at, undone}), promotions[1:])...)
		}
	}
	return all
}

// span is a state, and the time in which the object may have been in it.
type span struct {
	digest   string
	from, to int64
}

// try repeats the deeds with the cuts, and says whether all replies and sightings fit.
func (j judge) try(ctx context.Context, w way) (bool, error) {
	deeds, cuts := w.deeds, w.cuts
	spans := []span{{digest: models[j.o.kind].digest(), to: endOfTime}}
	enter := func(digest string, from, left int64) {
		spans[len(spans)-1].to = left
		spans = append(spans, span{digest, from, endOfTime})
	}
	var kept []deed
	if err := j.clean(ctx); err != nil {
		return false, err
	}
	for i := 0; i <= len(deeds); i++ {
		for len(cuts) > 0 && cuts[0].at == i {
			kept = kept[:len(kept)-cuts[0].undone]
			digest, err := j.again(ctx, kept)
			if err != nil {
				return false, err
			}
			enter(digest, cuts[0].promotion.begin, cuts[0].promotion.end)
			cuts = cuts[1:]
		}
		if i == len(deeds) {
			break
		}
		d := deeds[i]
		replies, err := j.conn.Pipeline(ctx, d.cmd, j.read())
		if err != nil {
			return false, err
		}
		left := d.end
		if d.unknown {
			left = endOfTime
		} else if flat(replies[0]) != d.reply {
			return false, nil
		}
		kept = append(kept, d)
		enter(flat(replies[1]), d.begin, left)
	}
	return allSeen(j.o.seen, spans), nil
}

// allSeen says whether every sighting fits a state that was possible at its time.
func allSeen(seen []sighting, spans []span) bool {
	for _, s := range seen {
		if !slices.ContainsFunc(spans, func(p span) bool { return p.digest == s.digest && p.from <= s.end && p.to >= s.begin }) {
			return false
		}
	}
	return true
}

func (j judge) read() []string { return models[j.o.kind].read(j.o.keys()) }

func (j judge) clean(ctx context.Context) error {
	_, err := j.conn.Do(ctx, "FLUSHALL")
	return err
}

// again repeats deeds from the beginning, and returns the digest of the result.
func (j judge) again(ctx context.Context, deeds []deed) (string, error) {
	if err := j.clean(ctx); err != nil {
		return "", err
	}
	var cmds [][]string
	for _, d := range deeds {
		cmds = append(cmds, d.cmd)
	}
	replies, err := j.conn.Pipeline(ctx, append(cmds, j.read())...)
	if err != nil {
		return "", err
	}
	return flat(replies[len(replies)-1]), nil
}

// checkObjects judges the objects with a finding.
func (t *trial) checkObjects(ctx context.Context) error {
	var conn *resp.Client
	for _, db := range databases {
		for _, o := range t.load.objects[db] {
			if o.doubt == nil {
				continue
			}
			if conn == nil {
				var err error
				if conn, err = t.startJudge(ctx); err != nil {
					return err
				}
				defer conn.Close()
			}
			t.checkObject(ctx, judge{conn, o})
		}
	}
	return nil
}

func (t *trial) checkObject(ctx context.Context, j judge) {
	promotions := t.reverts(j.o.keys()[0], j.o.born, endOfTime)
	if len(promotions) > 0 {
		w, ok, err := j.explain(ctx, promotions)
		if err != nil {
			t.rec.event("%s {%s} can't be judged: %v", j.o.kind, j.o.tag, err)
		}
		if ok {
			t.rec.count("objects after a loss")
			for _, c := range w.cuts {
				t.lose(fmt.Sprintf("%s {%s}: %v", j.o.kind, j.o.tag, w.deeds[c.at-c.undone:c.at]), c.lost(w.deeds), []promotion{c.promotion})
				t.losses.taken += c.taken(w.deeds)
			}
			return
		}
	}
	t.rec.found(j.o.doubt.Kind, j.o.doubt.History, "%s", j.o.doubt.Text)
}

// startJudge starts the server at which writes are repeated.
func (t *trial) startJudge(ctx context.Context) (*resp.Client, error) {
	r, err := t.site.lab.StartRedis(ctx, lab.RedisSpec{Name: "judge", Path: t.opt.RedisServer})
	if err != nil {
		return nil, err
	}
	return resp.Dial(ctx, resp.ClientOptions{Addr: r.Addr, Timeout: time.Minute})
}
