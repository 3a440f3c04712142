package outage

import (
	"fmt"
	"math/rand/v2"
	"time"

	"codis/testdata/chaos/driver"
)

// sitePlan is the plan of the scenario "sites".
type sitePlan struct {
	durability int
	// slow adds a round trip of 80 ms once the standby is complete.
	slow   bool
	rounds []siteRound
	// last is the round that the disaster interrupts, after strike.
	last   siteRound
	strike time.Duration
	// isolation is the link fault that hides the primary site. Unless survives is set, the site also loses power.
	isolation string
	survives  bool
	// interrupt, if not 0, is the time into the forced promotion at which the first victims nodes of the standby are killed.
	interrupt time.Duration
	victims   int
	failBack  bool
}

// siteRound is an action and a link fault. The fault starts offset after the action, or before it if offset is negative.
type siteRound struct {
	action, fault  string
	offset, length time.Duration
}

func (r siteRound) String() string {
	return fmt.Sprintf("%s with link %s at %v for %v", r.action, r.fault, r.offset, r.length)
}

// breaksLink reports whether the round's fault stops traffic.
func (r siteRound) breaksLink() bool { return r.fault != "slow" }

// mayFail reports whether clients may see errors. During a promotion, some masters are across the link.
func (r siteRound) mayFail() bool {
	return r.action == "kill-master" || r.action == "kill-leader" || r.action == "promote" && r.breaksLink()
}

// newSitePlan returns the plan of a seed. Any 6 consecutive seeds cover every action, and even seeds set durability-replicas 1.
func newSitePlan(o driver.Options) sitePlan {
	random := rand.New(rand.NewPCG(o.Seed, 36))
	between := func(low, high int) time.Duration { return time.Duration(low+random.IntN(high-low)) * time.Millisecond }
	pick := func(names ...string) string { return names[random.IntN(len(names))] }
	round := func(action string) siteRound {
		r := siteRound{action: action, fault: pick("slow", "stall", "cut", "flap"), offset: between(-1500, 1500), length: between(1000, 8000)}
		if action == "promote" { // a promotion is refused while the link is down
			r.fault, r.offset = pick("slow", r.fault), r.offset.Abs()
		}
		return r
	}
	actions := []string{"migrate", "kill-master", "rule", "promote", "scale", "kill-leader"}
	p := sitePlan{durability: int(1 - o.Seed%2), slow: random.IntN(2) == 0, rounds: []siteRound{round(actions[(o.Seed+o.Seed/6)%6])}}
	if random.IntN(3) > 0 {
		p.rounds = append(p.rounds, round(pick(actions...)))
	}
	p.last, p.strike = round(pick("migrate", "migrate", "rule", "rule", "scale", "scale", "kill-master", "kill-leader")), between(0, 3000)
	p.isolation, p.survives, p.failBack = pick("stall", "cut"), random.IntN(3) == 0, random.IntN(3) == 0
	if random.IntN(3) == 0 {
		p.interrupt, p.victims = between(700, 3000), 1+random.IntN(3)
	}
	return p
}

func (p sitePlan) String() string {
	return fmt.Sprintf("durability=%d slow=%t rounds=%q disaster %v into %q: isolation=%s survives=%t interrupt=%v victims=%d failback=%t",
		p.durability, p.slow, p.rounds, p.strike, p.last, p.isolation, p.survives, p.interrupt, p.victims, p.failBack)
}
