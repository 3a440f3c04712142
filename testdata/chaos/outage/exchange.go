package outage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"time"

	"codis/admin/demo"
	"codis/testdata/chaos/driver"
	"codis/testdata/lab"
)

const (
	// alertTimeout is how long the cluster may take to report a misplaced server.
	alertTimeout = 15 * time.Second
	// misplacedTime is how long the servers stay misplaced after the alert.
	misplacedTime = 10 * time.Second
)

// exchange is a pair of servers that swap their directories while both are down. To the cluster,
// each has returned at the other's address.
type exchange [2]party

// party is one side of an exchange.
type party struct {
	*server
	// group is nil for a server from outside the cluster, which never runs at its own address after the outage.
	group *group
	// ledger records the writes in the server's data.
	ledger *dataSet
	// had lists the acknowledged writes that survived the outage on the server.
	had writes
}

// prepareExchanges creates the outsiders and marks the origin of every data set.
func (c *cluster) prepareExchanges(ctx context.Context, o driver.Options) error {
	member := func(at position) party {
		g := c.groups[at.group]
		return party{server: g.servers[at.server], group: g, ledger: g.ledger}
	}
	for _, p := range c.plan.exchanges {
		x := &exchange{member(p.a), member(p.b)}
		if p.outsider != "" {
			var err error
			if x[1], err = c.createOutsider(ctx, o, x[0], p.outsider); err != nil {
				return fmt.Errorf("create a server with %s: %w", p.outsider, err)
			}
			c.ledgers = append(c.ledgers, x[1].ledger)
		}
		c.exchanges = append(c.exchanges, x)
	}
	return each(c.groups, func(g *group) error { return c.markOrigin(ctx, g.servers[0].Addr, g.origin()) })
}

// createOutsider returns a stopped server from outside the cluster, with data of its own. If it belongs to another cluster, its
// group has the same ID as the victim's.
func (c *cluster) createOutsider(ctx context.Context, o driver.Options, victim party, kind outsiderKind) (p party, err error) {
	s := &server{plan: serverPlan{persistence: victim.plan.persistence}, name: "outsider-" + victim.name, program: o.RedisServer}
	p = party{server: s, ledger: &dataSet{prefix: s.name + ":"}}
	if s.Redis, err = c.lab.StartRedis(ctx, s.spec()); err != nil {
		return p, err
	}
	addr := s.Addr
	if kind == otherCluster {
		n, err := c.lab.StartNode(ctx, lab.NodeSpec{ID: s.name, Path: o.Codis, More: []string{"--loops", "1"}})
		if err != nil {
			return p, err
		}
		defer n.Kill()
		if err := lab.Form(ctx, []string{n.Addr}, []demo.Group{{ID: victim.group.id, Servers: []string{s.Addr}}}); err != nil {
			return p, err
		}
		addr = n.Addr
	}
	writing, stop := context.WithTimeout(ctx, 2*time.Second)
	defer stop()
	p.ledger.run(writing, func() []string { return []string{addr} })
	if len(p.ledger.acknowledged()) == 0 {
		return p, errors.New("no write was acknowledged")
	}
	return p, errors.Join(c.markOrigin(ctx, s.Addr, fmt.Sprintf("%s (%s)", s.name, kind)), s.checkpoint(ctx), s.crash())
}

func (g *group) origin() string    { return "group " + strconv.Itoa(g.id) }
func (g *group) originKey() string { return "origin-" + g.ledger.prefix }

// markOrigin stores the name of a server's data set under the origin key of every group, so that
// a read reveals whose data a group serves.
func (c *cluster) markOrigin(ctx context.Context, addr, origin string) error {
	return each(c.groups, func(g *group) error {
		_, err := do(ctx, addr, "SET", g.originKey(), origin)
		return err
	})
}

// watchOrigin reads the origin key through each node in turn until ctx is cancelled.
func (g *group) watchOrigin(ctx context.Context) {
	for i := 0; lab.Sleep(ctx, 100*time.Millisecond); i++ {
		reply, err := do(ctx, g.cluster.addrs()[i%nodeCount], "GET", g.originKey())
		if origin := string(reply.Str); err == nil && origin != "" && origin != g.origin() {
			g.cluster.operator.working.Lock() // an adoption may be in progress
			if !slices.ContainsFunc(g.cluster.exchanges, func(x *exchange) bool { return x[0].group == g && g.cluster.adopted(x) }) {
				g.servedOrigin.Store(&origin)
			}
			g.cluster.operator.working.Unlock()
		}
	}
}

// adopted reports whether the operator has made a group serve an outsider's data instead of its own.
func (c *cluster) adopted(x *exchange) bool {
	return x[1].group == nil && c.operator.count(regexp.MustCompile(`^CODIS\.GROUP REPLACE \d+ `+regexp.QuoteMeta(x[0].Addr)+` FORCE$`)) > 0
}

// restartMisplaced restarts everything with the addresses exchanged, and later puts the servers back.
func (c *cluster) restartMisplaced(ctx context.Context) error {
	if err := each(c.exchanges, func(x *exchange) error { return errors.Join(x.readImages(ctx, c.lab), x.swap()) }); err != nil {
		return err
	}
	if err := c.restart(ctx, c.nodes); err != nil {
		return err
	}
	c.awaitForeignAlerts(ctx)
	lab.Sleep(ctx, misplacedTime)
	c.operator.working.Lock()
	defer c.operator.working.Unlock()
	for _, x := range c.exchanges {
		if err := c.putBack(ctx, x); err != nil {
			return err
		}
	}
	return nil
}

func (x *exchange) readImages(ctx context.Context, l *lab.Lab) error {
	for i := range x {
		p := &x[i]
		has, err := p.readImage(ctx, l, p.ledger)
		if err != nil {
			return err
		}
		p.had = has.within(p.ledger.acknowledged())
	}
	return nil
}

func (x *exchange) swap() error {
	a, b := x[0].Dir, x[1].Dir
	return errors.Join(os.Rename(a, a+".moving"), os.Rename(b, a), os.Rename(a+".moving", b))
}

// members returns the parties whose addresses belong to the cluster.
func (x *exchange) members() []party {
	if x[1].group == nil {
		return x[:1]
	}
	return x[:]
}

// awaitForeignAlerts requires an alert for every misplaced server that the operator has not removed.
func (c *cluster) awaitForeignAlerts(ctx context.Context) {
	deadline := time.Now().Add(alertTimeout)
	for _, x := range c.exchanges {
		for _, p := range x.members() {
			addr := regexp.QuoteMeta(p.Addr)
			removal := regexp.MustCompile(`^CODIS\.GROUP DETACH \d+ ` + addr)
			err := poll(ctx, time.Until(deadline), func() error {
				if p.group.alert(time.Time{}, `^\S+ foreign-data .*`+addr) == "" && c.operator.count(removal) == 0 {
					return fmt.Errorf("there is no foreign-data alert for the server at the address of %s", p.name)
				}
				return nil
			})
			if err != nil {
				p.group.found(NoWarning, "%v", err)
			}
		}
	}
}

// putBack checks that the misplaced data still exists, and returns it to its own address. If a
// server was overwritten or adopted, the exchange is permanent.
func (c *cluster) putBack(ctx context.Context, x *exchange) error {
	intact := !c.adopted(x)
	for i, host := range x.members() {
		guest := x[1-i]
		var missing, kept writes
		err := eventually(ctx, func() error { // the server may be loading
			has, err := guest.ledger.read(ctx, host.Addr)
			if missing = guest.had.without(has); err == nil && len(missing) > 0 {
				kept, err = c.kept.read(ctx, guest.ledger)
			}
			return err
		})
		if err != nil {
			return err
		}
		if gone := missing.without(kept); len(gone) > 0 {
			host.group.found(Foreign, "%s was overwritten at the address of %s, and no kept copy has %v", guest.name, host.name, gone)
		}
		intact = intact && len(missing) == 0
	}
	if !intact {
		c.log.Printf("%s and %s stay where they are", x[0].name, x[1].name)
		x[0].abandoned = x[1].group == nil
		return nil
	}
	c.log.Printf("putting %s and %s back", x[0].name, x[1].name)
	for _, p := range x.members() {
		p.Kill()
	}
	if err := x.swap(); err != nil {
		return err
	}
	return each(x.members(), func(p party) error { return p.Start(ctx) })
}
