package trial

import (
	"context"
	"math"
	"os"
	"strings"
	"time"

	"codis/router/resp"
	"codis/testdata/lab"
)

// instant is a switchover event relative to which a kill is timed.
type instant uint8

const (
	// requested is when the switchover is requested.
	requested instant = iota
	// promoted is when the replica has become a master. The switchover is still incomplete: the old master may not be a replica
	// yet, and the new master's config file may still have its old role.
	promoted
	// replied is when the request returns.
	replied
)

func (i instant) String() string {
	return [...]string{"the request", "the promotion", "the reply"}[i]
}

// moment is a delay after an instant.
type moment struct {
	of    instant
	after time.Duration
}

// momentOf returns the moment at which to kill the new master. A switchover takes only milliseconds, so half of the moments fall
// shortly after the promotion, with a bias toward short delays.
func momentOf(pick uint64) moment {
	share := float64(pick>>16%1000) / 1000
	switch pick % 8 {
	case 0:
		return moment{requested, time.Duration(share * float64(50*time.Millisecond))}
	case 1, 2, 3:
		return moment{replied, time.Duration(share * float64(time.Second))}
	}
	return moment{promoted, time.Duration(math.Pow(100, share) * float64(time.Millisecond) / 2)} // 0.5 to 50 ms
}

// switchoverTries bounds the switchover requests of killPromoted. The cluster rejects a request while another switchover is in
// progress.
const switchoverTries = 5

// killPromoted kills a new master during or shortly after its switchover, and then restarts it.
func (t *trial) killPromoted(ctx context.Context, p planned) {
	group := 1 + int(p.pick>>32%uint64(t.opt.Groups))
	if move := t.moves.any(p.pick >> 8); p.pick>>8%2 == 0 {
		group = move.to
	}
	for range switchoverTries {
		m := t.site.replica(ctx, group, p.pick>>40)
		if ctx.Err() != nil || !m.busy.TryLock() {
			return // another fault is already hitting this server
		}
		killed := t.killInPromotion(ctx, p, group, m)
		m.busy.Unlock()
		if killed {
			return
		}
		lab.Sleep(ctx, time.Second)
	}
}

// switchoverRequest is a CODIS.GROUP PROMOTE request in flight.
type switchoverRequest struct {
	over chan struct{} // closed when the request returns
	err  error         // valid once over is closed
}

func (t *trial) requestSwitchover(ctx context.Context, node *member, group int, to *member) *switchoverRequest {
	a := &switchoverRequest{over: make(chan struct{})}
	go func() { // bounded by promoteTimeout; killInPromotion waits for it
		defer close(a.over)
		_, a.err = t.promote(ctx, node, group, to)
	}()
	return a
}

func (a *switchoverRequest) isOver() bool {
	select {
	case <-a.over:
		return true
	default:
		return false
	}
}

// killInPromotion requests a switchover and kills the new master. If the switchover is rejected, it kills nothing and returns
// false.
func (t *trial) killInPromotion(ctx context.Context, p planned, group int, m *member) bool {
	node := t.site.nodes[p.pick>>48%uint64(len(t.site.nodes))]
	at := momentOf(p.pick)
	a := t.requestSwitchover(context.WithoutCancel(ctx), node, group, m)
	switch at.of {
	case promoted:
		t.untilMaster(m, a)
	case replied:
		<-a.over
	}
	if a.isOver() && a.err != nil {
		t.rec.event("%s: group %d to %s by %s: %v", p.kind, group, m.name, node.name, a.err)
		return false
	}
	lab.Sleep(ctx, at.after)
	master, over := t.isMaster(m), a.isOver()
	m.Kill()
	t.rec.count("fault " + p.kind)
	t.rec.event("%s: %s, %v after %v, for %v", p.kind, m.name, at.after.Round(100*time.Microsecond), at.of, p.last.Round(time.Millisecond))
	t.countMoment(p, m, master, over)
	t.restart(ctx, m, p)
	<-a.over
	t.rec.event("%s: the switchover of group %d to %s by %s was answered: %v", p.kind, group, m.name, node.name, a.err)
	return true
}

// countMoment counts the stage of the switchover at which the server was killed.
func (t *trial) countMoment(p planned, m *member, master, over bool) {
	switch {
	case over:
		t.rec.count(p.kind + " after the reply")
	case master:
		t.rec.count(p.kind + " between the promotion and the reply")
	default:
		t.rec.count(p.kind + " before the promotion")
	}
	if file, err := os.ReadFile(m.file); master && err == nil && strings.Contains(string(file), "replicaof ") {
		t.rec.count(p.kind + " while its config file still had replicaof")
	}
}

// untilMaster waits until the server is a master or the switchover request has returned.
func (t *trial) untilMaster(m *member, a *switchoverRequest) {
	c, err := resp.Dial(context.Background(), resp.ClientOptions{Addr: m.addr, DialTimeout: time.Second, Timeout: time.Second})
	if err != nil {
		return
	}
	defer c.Close()
	for !a.isOver() {
		if r, err := c.Do(context.Background(), "ROLE"); err != nil || r.Array[0].Text() == "master" {
			return
		}
		time.Sleep(200 * time.Microsecond) // poll: a server does not announce its new role
	}
}

// isMaster reports whether a server's role is master.
func (t *trial) isMaster(m *member) bool {
	r, err := t.site.send(context.Background(), m, "ROLE")
	return err == nil && r.Array[0].Text() == "master"
}
