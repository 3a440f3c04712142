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

// objectWrite is a write to an object that was, or may have been, applied.
type objectWrite struct {
	cmd        []string
	reply      string
	begin, end int64
	unknown    bool // only an object's last write can be unknown
}

// observation is the result of reading an object.
type observation struct {
	digest     string
	begin, end int64
}

// replayer determines whether failovers explain the observations of an object. It replays the object's writes on a scratch server,
// and undoes as few recent writes as necessary at each failover.
type replayer struct {
	conn *resp.Client
	o    *object
}

// maxReplays is the maximum number of timelines tried for one object.
const maxReplays = 3000

// cut is a failover in an object's timeline. Its fields give the number of writes that preceded the failover, and how many of the
// most recent ones it undid.
type cut struct {
	promotion  promotion
	at, undone int
}

// explain returns the valid timeline with the fewest lost acknowledged writes.
func (j replayer) explain(ctx context.Context, promotions []promotion) (w timeline, ok bool, err error) {
	for tried, w := range j.timelines(promotions) {
		if tried > maxReplays {
			return timeline{}, false, fmt.Errorf("more than %d timelines", maxReplays)
		}
		if ok, err := j.try(ctx, w); ok || err != nil {
			return w, ok, err
		}
	}
	return timeline{}, false, nil
}

// lost counts the acknowledged writes that the cut undid.
func (c cut) lost(writes []objectWrite) int {
	n := 0
	for _, d := range writes[c.at-c.undone : c.at] {
		if !d.unknown {
			n++
		}
	}
	return n
}

// exempt counts the undone acknowledged writes that removed data. Such commands are acknowledged even if too few replicas have
// them, so durability-replicas does not cover them.
func (c cut) exempt(writes []objectWrite) int {
	n := 0
	for _, d := range writes[c.at-c.undone : c.at] {
		if !d.unknown && command.Lookup([]byte(d.cmd[0])).Flags&command.FlagTakes != 0 {
			n++
		}
	}
	return n
}

// timeline is one possible interleaving of an object's writes with the failovers.
type timeline struct {
	writes []objectWrite
	cuts   []cut
	lost   int
}

// timelines returns all possible timelines, in order of increasing loss.
func (j replayer) timelines(promotions []promotion) []timeline {
	all := timelines(j.o.writes, nil, promotions)
	if n := len(j.o.writes); n > 0 && j.o.writes[n-1].unknown {
		all = append(all, timelines(j.o.writes[:n-1], nil, promotions)...)
	}
	slices.SortStableFunc(all, func(a, b timeline) int { return a.lost - b.lost })
	return all
}

func timelines(writes []objectWrite, cuts []cut, promotions []promotion) []timeline {
	if len(promotions) == 0 {
		w := timeline{writes: writes, cuts: cuts}
		for _, c := range cuts {
			w.lost += c.lost(writes)
		}
		return []timeline{w}
	}
	var all []timeline
	t := promotions[0]
	least := 0
	if len(cuts) > 0 {
		least = cuts[len(cuts)-1].at
	}
	for at := least; at <= len(writes); at++ {
		if at > 0 && writes[at-1].begin > t.end {
			break // the previous write was sent to the new master
		}
		if at < len(writes) && !writes[at].unknown && writes[at].end < t.begin {
			continue // the next write was acknowledged by the old master
		}
		for undone := 0; at-undone >= least && (undone == 0 || writes[at-undone].unknown || writes[at-undone].end >= t.since); undone++ {
			all = append(all, timelines(writes, append(slices.Clone(cuts), cut{t, at, undone}), promotions[1:])...)
		}
	}
	return all
}

// span is a state and the interval during which the object may have had it.
type span struct {
	digest   string
	from, to int64
}

// try replays a timeline, and reports whether it is consistent with all replies and observations.
func (j replayer) try(ctx context.Context, w timeline) (bool, error) {
	writes, cuts := w.writes, w.cuts
	spans := []span{{digest: models[j.o.kind].digest(), to: endOfTime}}
	enter := func(digest string, from, left int64) {
		spans[len(spans)-1].to = left
		spans = append(spans, span{digest, from, endOfTime})
	}
	var kept []objectWrite
	if err := j.clean(ctx); err != nil {
		return false, err
	}
	for i := 0; i <= len(writes); i++ {
		for len(cuts) > 0 && cuts[0].at == i {
			kept = kept[:len(kept)-cuts[0].undone]
			digest, err := j.replay(ctx, kept)
			if err != nil {
				return false, err
			}
			enter(digest, cuts[0].promotion.begin, cuts[0].promotion.end)
			cuts = cuts[1:]
		}
		if i == len(writes) {
			break
		}
		d := writes[i]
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

// allSeen reports whether every observation matches a state that was possible at the time.
func allSeen(seen []observation, spans []span) bool {
	for _, s := range seen {
		if !slices.ContainsFunc(spans, func(p span) bool { return p.digest == s.digest && p.from <= s.end && p.to >= s.begin }) {
			return false
		}
	}
	return true
}

func (j replayer) read() []string { return models[j.o.kind].read(j.o.keys()) }

func (j replayer) clean(ctx context.Context) error {
	_, err := j.conn.Do(ctx, "FLUSHALL")
	return err
}

// replay applies writes to an empty server, and returns the resulting digest.
func (j replayer) replay(ctx context.Context, writes []objectWrite) (string, error) {
	if err := j.clean(ctx); err != nil {
		return "", err
	}
	var cmds [][]string
	for _, d := range writes {
		cmds = append(cmds, d.cmd)
	}
	replies, err := j.conn.Pipeline(ctx, append(cmds, j.read())...)
	if err != nil {
		return "", err
	}
	return flat(replies[len(replies)-1]), nil
}

// checkObjects reports the suspect objects that no failover explains.
func (t *trial) checkObjects(ctx context.Context) error {
	var conn *resp.Client
	for _, db := range databases {
		for _, o := range t.load.objects[db] {
			if o.doubt == nil {
				continue
			}
			if conn == nil {
				var err error
				if conn, err = t.startScratchServer(ctx); err != nil {
					return err
				}
				defer conn.Close()
			}
			t.checkObject(ctx, replayer{conn, o})
		}
	}
	return nil
}

func (t *trial) checkObject(ctx context.Context, j replayer) {
	promotions := t.reverts(j.o.keys()[0], j.o.born, endOfTime)
	if len(promotions) > 0 {
		w, ok, err := j.explain(ctx, promotions)
		if err != nil {
			t.rec.event("%s {%s} can't be judged: %v", j.o.kind, j.o.tag, err)
		}
		if ok {
			t.rec.count("objects after a loss")
			for _, c := range w.cuts {
				t.lose(fmt.Sprintf("%s {%s}: %v", j.o.kind, j.o.tag, w.writes[c.at-c.undone:c.at]), c.lost(w.writes), []promotion{c.promotion})
				t.losses.exempt += c.exempt(w.writes)
			}
			return
		}
	}
	t.rec.found(j.o.doubt.Kind, j.o.doubt.History, "%s", j.o.doubt.Text)
}

// startScratchServer starts the server on which writes are replayed.
func (t *trial) startScratchServer(ctx context.Context) (*resp.Client, error) {
	r, err := t.site.lab.StartRedis(ctx, lab.RedisSpec{Name: "judge", Path: t.opt.RedisServer})
	if err != nil {
		return nil, err
	}
	return resp.Dial(ctx, resp.ClientOptions{Addr: r.Addr, Timeout: time.Minute})
}
