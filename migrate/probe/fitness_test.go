package probe

import (
	"fmt"
	"testing"
	"time"

	"codis/migrate/redis"
)

// patient feeds one server's observations to the transition function.
type patient struct {
	Health
	now  time.Time
	next observation
}

func newPatient() *patient {
	p := &patient{now: time.Unix(1e9, 0)}
	p.next = observation{state: StateUp, runID: "a", replication: &redis.Replication{Role: redis.RoleMaster}, load: &Load{}}
	p.reply(1)
	return p
}

// reply lets probes succeed for a number of seconds.
func (p *patient) reply(seconds int) {
	for range seconds {
		p.now = p.now.Add(time.Second)
		o, load := p.next, *p.next.load
		o.at, load.Told, o.load = p.now, p.now, &load
		p.Health = p.after(o, 3, Patience{Down: 3 * time.Second, Busy: 15 * time.Second})
	}
}

// stall lets probes fail for a number of seconds. explain may add the evidence of a cause to the next reply.
func (p *patient) stall(seconds int, contact Contact, explain func(o *observation)) {
	for range seconds {
		p.now = p.now.Add(time.Second)
		p.Health = p.after(observation{at: p.now, contact: contact}, 3, Patience{Down: 3 * time.Second, Busy: 15 * time.Second})
	}
	explain(&p.next)
	p.reply(1)
	p.next.blocked = Blocked{}
}

func (p *patient) stalls(n, seconds, apart int, contact Contact, explain func(o *observation)) {
	for range n {
		p.reply(apart)
		p.stall(seconds, contact, explain)
	}
}

func TestTroubles(t *testing.T) {
	unexplained := func(*observation) {}
	onDisk := func(p *patient) func(*observation) { return func(o *observation) { o.diskWait = p.now } }
	delayed := func(p *patient, n int) {
		for range n {
			p.next.vitals.delayedSyncs++
			p.reply(2)
		}
	}
	for _, tt := range []struct {
		name, want string
		run        func(p *patient)
	}{
		{"healthy", "", func(p *patient) { p.reply(100) }},
		{"two long fsyncs", TroubleDiskSlow, func(p *patient) { p.stalls(2, 7, 1, ContactAccepted, onDisk(p)) }},
		{"one long fsync", "", func(p *patient) { p.stalls(1, 7, 1, ContactAccepted, onDisk(p)) }},
		{"rare long fsyncs", "", func(p *patient) { p.stalls(20, 4, 120, ContactAccepted, onDisk(p)) }},
		{"a disk that has recovered", "", func(p *patient) { p.stalls(2, 7, 1, ContactAccepted, onDisk(p)); p.reply(61) }},
		{"delayed background fsyncs", TroubleDiskSlow, func(p *patient) { delayed(p, 6) }},
		{"delays during a rewrite", "", func(p *patient) { p.next.vitals.saving = true; delayed(p, 20) }},
		{"repeated freezes", TroubleStalls, func(p *patient) { p.stalls(3, 4, 2, ContactAccepted, unexplained) }},
		{"one long freeze", "", func(p *patient) { p.stalls(1, 14, 1, ContactAccepted, unexplained) }},
		{"network outages", "", func(p *patient) { p.stalls(5, 4, 2, ContactNone, unexplained) }},
		{"slow commands", "", func(p *patient) {
			p.stalls(5, 4, 2, ContactAccepted, func(o *observation) { o.blocked = Blocked{Took: 4 * time.Second, Seen: p.now} })
		}},
		{"work that is not in the slow log", "", func(p *patient) {
			p.stalls(5, 4, 2, ContactAccepted, func(o *observation) { o.load.CPU += 4 * time.Second })
		}},
		{"failed write", TroubleDiskFailing, func(p *patient) { p.next.vitals.writeFailed = true; p.reply(1) }},
		{"failed rewrite", TroubleSave, func(p *patient) { p.next.vitals.saveFailed = true; p.reply(1) }},
		{"maxclients", TroubleRefusing, func(p *patient) { p.next.vitals.refused++; p.reply(1) }},
		{"restarts", TroubleCrashes, func(p *patient) {
			for i := range maxRestarts {
				p.next.runID = fmt.Sprint(i)
				p.reply(8)
			}
		}},
	} {
		p, got := newPatient(), ""
		tt.run(p)
		for _, trouble := range p.troubles(false, p.now) {
			got += trouble.Code
		}
		if got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestMinorityClockIsBlamed(t *testing.T) {
	timed := func(clock time.Duration) Health {
		return Health{Symptoms: Symptoms{vitals: vitals{clock: clock, timed: true}}}
	}
	now := time.Now()
	// This node shares its wrong clock with server a.
	seen := map[string]Health{"a": timed(0), "b": timed(-time.Hour), "unknown": {}}
	judge(seen, nil, Reports{Clocks: map[string]time.Duration{"n1": 0, "n2": -time.Hour, "n3": -time.Hour}}, now)
	if a, b := seen["a"].Unfit(), seen["b"].Unfit()+seen["unknown"].Unfit(); a != "its clock is 1h0m0s ahead" || b != "" {
		t.Errorf("got %q and %q", a, b)
	}
	cured := map[string]Health{"a": timed(0), "b": timed(0)}
	judge(cured, seen, Reports{}, now.Add(time.Minute))
	if a := cured["a"]; a.Unfit() != "" || !a.OnProbation(now.Add(time.Minute)) || a.OnProbation(now.Add(probation)) || cured["b"].OnProbation(now) {
		t.Errorf("got %+v", cured)
	}
}
