package router

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"codis/router/internal/stats"
)

// ClientUse is the load that a user, or one of its clients, has caused in the last few seconds.
type ClientUse struct {
	User          string  `json:"user"`
	Client        string  `json:"client" doc:"client name, or else host; empty for a whole user, and for the sum of its smallest clients"`
	Connections   int     `json:"connections"`
	PerSecond     float64 `json:"per_second" doc:"requests per second"`
	BytesIn       float64 `json:"bytes_in_per_second"`
	BytesOut      float64 `json:"bytes_out_per_second"`
	ServerPercent float64 `json:"server_percent" doc:"estimated server time, in percent of one server"`
	Throttled     float64 `json:"throttled" doc:"mean number of connections that waited for user-max-requests or user-max-connections"`
	Limit         string  `json:"limit" doc:"the setting that they waited for, or both settings; empty if only nodes of version 1.0 report waiting"`
}

const bothLimits = "user-max-requests and user-max-connections"

// limitOf returns the value of ClientUse.Limit.
func limitOf(u stats.Use) string {
	switch {
	case u.ThrottledNanos == 0:
		return ""
	case u.SeatNanos == 0:
		return "user-max-requests"
	case u.SeatNanos == u.ThrottledNanos:
		return "user-max-connections"
	}
	return bothLimits
}

func (a ClientUse) plus(b ClientUse) ClientUse {
	a.Connections, a.PerSecond, a.BytesIn, a.BytesOut = a.Connections+b.Connections, a.PerSecond+b.PerSecond, a.BytesIn+b.BytesIn, a.BytesOut+b.BytesOut
	a.ServerPercent, a.Throttled = a.ServerPercent+b.ServerPercent, a.Throttled+b.Throttled
	if a.Limit = cmp.Or(a.Limit, b.Limit); b.Limit != "" && b.Limit != a.Limit {
		a.Limit = bothLimits
	}
	return a
}

// mergeClients merges duplicates, and sorts the result by server time.
func mergeClients(list []ClientUse) []ClientUse {
	list = merged(list, func(c ClientUse) stats.Client { return stats.Client{User: c.User, Name: c.Client} }, ClientUse.plus)
	slices.SortFunc(list, func(a, b ClientUse) int {
		return cmp.Or(cmp.Compare(b.ServerPercent, a.ServerPercent), cmp.Compare(b.PerSecond, a.PerSecond), cmp.Compare(a.User, b.User), cmp.Compare(a.Client, b.Client))
	})
	return list
}

// Users returns the sums of Clients by user.
func (u Usage) Users() []ClientUse {
	list := slices.Clone(u.Clients)
	for i := range list {
		list[i].Client = ""
	}
	return mergeClients(list)
}

// identity returns the name under which reports list the session.
func (s *session) identity() stats.Client {
	name := s.name
	if name == "" {
		name = s.addr[:max(strings.LastIndexByte(s.addr, ':'), 0)]
	} else if len(name) > maxClientText {
		name = strings.Clone(name[:maxClientText])
	}
	return stats.Client{User: s.quota.user.Name, Name: name}
}

// report adds the session's use since the last call to the loop's counts. Reporting in batches keeps map updates off the request path.
func (s *session) report() {
	if s.quota.user != nil && s.used != s.reported {
		s.l.clients.Add(s.identity(), s.used.Minus(s.reported))
		s.reported = s.used
	}
}

// reportSessions calls report for all sessions, unless the loop has been idle since the last call.
func (l *loop) reportSessions() {
	if traffic := l.stats.BytesIn + l.stats.BytesOut; traffic != l.reportedTraffic || l.throttled != nil {
		l.reportedTraffic = traffic
		for _, s := range l.sessions {
			s.report()
		}
	}
}

// clientUse returns the recent use of the loop's largest clients, and that of the others by user.
func (l *loop) clientUse() (list []ClientUse) {
	l.reportSessions()
	use, over := l.clients.Recent(l.now)
	stats.Trim(use, maxKeys)
	connections := map[stats.Client]int{}
	for _, s := range l.sessions {
		if s.quota.user == nil {
			continue
		}
		who := s.identity()
		if _, listed := use[who]; !listed {
			who.Name = ""
			use[who] = use[who].Plus(stats.Use{})
		}
		connections[who]++
	}
	for who, u := range use {
		rate := func(n int64) float64 { return float64(n) / over.Seconds() }
		list = append(list, ClientUse{User: who.User, Client: who.Name, Connections: connections[who], PerSecond: rate(u.Requests), BytesIn: rate(u.BytesIn),
			BytesOut: rate(u.BytesOut), ServerPercent: 100 * rate(u.ServerNanos) / float64(time.Second), Throttled: rate(u.ThrottledNanos) / float64(time.Second), Limit: limitOf(u)})
	}
	return list
}
