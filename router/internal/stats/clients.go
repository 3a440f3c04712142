package stats

import (
	"cmp"
	"slices"
	"time"
)

// keptClients is the number of clients that Clients.Add keeps by each measure when it trims the current second. See Trim.
const keptClients = 64

// Use is what a connection, a client or a user has consumed.
type Use struct {
	Requests, BytesIn, BytesOut int64
	// ServerNanos is the estimated time that servers have spent on the requests.
	ServerNanos int64
	// ThrottledNanos is the time that connections have waited for their user's limits.
	ThrottledNanos int64
	// SeatNanos is the part of ThrottledNanos that is due to user-max-connections.
	SeatNanos int64
}

// Plus returns the sum of u and o.
func (u Use) Plus(o Use) Use {
	return Use{u.Requests + o.Requests, u.BytesIn + o.BytesIn, u.BytesOut + o.BytesOut, u.ServerNanos + o.ServerNanos, u.ThrottledNanos + o.ThrottledNanos, u.SeatNanos + o.SeatNanos}
}

// Minus returns the difference from an earlier count.
func (u Use) Minus(o Use) Use {
	return Use{u.Requests - o.Requests, u.BytesIn - o.BytesIn, u.BytesOut - o.BytesOut, u.ServerNanos - o.ServerNanos, u.ThrottledNanos - o.ThrottledNanos, u.SeatNanos - o.SeatNanos}
}

// Client identifies the connections that a report lists together. Name is their CLIENT SETNAME, or else their host. It is empty for
// the rest of a user's clients, which are too small to list.
type Client struct{ User, Name string }

// Clients counts the use of one loop by user and by client. Its size does not depend on the number of clients.
type Clients struct {
	// Users holds the totals by user.
	Users map[string]Use
	// seconds holds the current second, followed by the preceding ones.
	seconds [windowSamples + 1]second
}

type second struct {
	began int64
	use   map[Client]Use
}

// Add counts a client's use in the current second.
func (c *Clients) Add(who Client, u Use) {
	now := &c.seconds[0]
	if c.Users == nil {
		c.Users = map[string]Use{}
	}
	if now.use == nil {
		now.use = map[Client]Use{}
	}
	c.Users[who.User], now.use[who] = c.Users[who.User].Plus(u), now.use[who].Plus(u)
	if len(now.use) > 16*keptClients+len(c.Users) {
		Trim(now.use, keptClients)
	}
}

// Trim keeps the n largest clients by each of requests, bytes and server time, and adds the others to their users' unnamed entries.
func Trim(use map[Client]Use, n int) {
	type entry struct {
		Client
		Use
	}
	var rest []entry
	for who, u := range use {
		if who.Name != "" {
			rest = append(rest, entry{who, u})
		}
	}
	for _, size := range []func(Use) int64{
		func(u Use) int64 { return u.ServerNanos }, func(u Use) int64 { return u.Requests }, func(u Use) int64 { return u.BytesIn + u.BytesOut },
	} {
		slices.SortFunc(rest, func(a, b entry) int { return cmp.Compare(size(b.Use), size(a.Use)) })
		rest = rest[min(n, len(rest)):]
	}
	for _, e := range rest {
		delete(use, e.Client)
		use[Client{User: e.User}] = use[Client{User: e.User}].Plus(e.Use)
	}
}

// NextSecond starts a new second at the given time in nanoseconds.
func (c *Clients) NextSecond(now int64) {
	copy(c.seconds[1:], c.seconds[:])
	c.seconds[0] = second{began: now}
}

// Recent returns the use of the last few seconds, and their duration.
func (c *Clients) Recent(now int64) (map[Client]Use, time.Duration) {
	sum, began := map[Client]Use{}, now-int64(time.Second)
	for _, s := range c.seconds {
		for who, u := range s.use {
			sum[who] = sum[who].Plus(u)
		}
		if s.began != 0 {
			began = min(began, s.began)
		}
	}
	return sum, time.Duration(now - began)
}
