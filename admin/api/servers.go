package api

import (
	"cmp"
	"math"
	"net/http"
	"slices"
	"strconv"
	"time"
)

// ServerFigures holds a Redis server's metrics. Evicted, Hits, Misses and CPU are cumulative since the server started.
type ServerFigures struct {
	Addr  string
	Group int
	// Master reports whether the server is its group's master in the topology. Moving is the number of slots migrating out of its
	// group.
	Master bool
	Moving int
	// At is the time of the last successful probe, or zero if there was none.
	At time.Time
	// Lag is NaN if unknown.
	Ops, Clients, Memory, MaxMemory, Lag float64
	Evicted, Hits, Misses                float64
	CPU                                  time.Duration
}

// serverNames lists the metrics of a server sample in order.
var serverNames = [...]string{"ops_per_second", "clients", "memory_bytes", "maxmemory_bytes", "lag_bytes", "evicted_per_second", "hit_rate", "cpu", "master", "slots_moving"}

type serverNumbers [len(serverNames)]float32

// serverSample holds the metrics of all servers at one time, sorted by address.
type serverSample struct {
	at   int64
	list []serverPoint
}

type serverPoint struct {
	addr    string
	group   int
	numbers serverNumbers
}

func byAddr(a, b serverPoint) int { return cmp.Compare(a.addr, b.addr) }

// serverSampleOf builds a sample from two consecutive readings of the servers.
func serverSampleOf(before, now []ServerFigures, at time.Time) serverSample {
	s := serverSample{at: at.UnixMilli()}
	for _, f := range now {
		was := ServerFigures{}
		if i := slices.IndexFunc(before, func(b ServerFigures) bool { return b.Addr == f.Addr }); i >= 0 {
			was = before[i]
		}
		s.list = append(s.list, serverPoint{addr: f.Addr, group: f.Group, numbers: f.numbers(was)})
	}
	slices.SortFunc(s.list, byAddr)
	return s
}

// numbers returns a server's metrics. Rates are computed relative to the previous reading.
func (f ServerFigures) numbers(was ServerFigures) (n serverNumbers) {
	unknown := math.NaN()
	evicted, hits, cpu := unknown, unknown, unknown
	if span := f.At.Sub(was.At).Seconds(); span > 0 && !was.At.IsZero() && f.CPU >= was.CPU { // a lower CPU time means that the server has restarted
		evicted, cpu = (f.Evicted-was.Evicted)/span, (f.CPU-was.CPU).Seconds()/span
		if reads := f.Hits + f.Misses - was.Hits - was.Misses; reads > 0 {
			hits = (f.Hits - was.Hits) / reads
		}
	}
	list := [...]float64{f.Ops, f.Clients, f.Memory, f.MaxMemory, f.Lag, evicted, hits, cpu, 0, float64(f.Moving)}
	if f.Master {
		list[8] = 1
	}
	for i, v := range list {
		if i < 8 && !f.At.After(was.At) { // no new reading since the last sample
			v = unknown
		}
		n[i] = float32(v)
	}
	return n
}

// changesOfServers returns the number of migrating slots, and the number of groups whose master has changed.
func changesOfServers(before, now []ServerFigures) (moving, promotions float32) {
	groups := map[int]bool{}
	for _, f := range now {
		if !groups[f.Group] {
			groups[f.Group] = true
			moving += float32(f.Moving)
		}
		if f.Master && slices.ContainsFunc(before, func(b ServerFigures) bool { return b.Group == f.Group && b.Master && b.Addr != f.Addr }) {
			promotions++
		}
	}
	return moving, promotions
}

// meanOfServers averages several samples into one.
func meanOfServers(list []serverSample) serverSample {
	last := list[len(list)-1]
	mean := serverSample{at: last.at, list: slices.Clone(last.list)}
	for i := range mean.list {
		var of [][]float32
		for _, s := range list {
			if at, found := slices.BinarySearchFunc(s.list, mean.list[i], byAddr); found {
				of = append(of, s.list[at].numbers[:])
			}
		}
		setMean(mean.list[i].numbers[:], of)
	}
	return mean
}

// showServers responds with one JSON array per metric for each server of a group.
func (a *API) showServers(w http.ResponseWriter, r *http.Request) error {
	group, err := strconv.Atoi(r.URL.Query().Get("group"))
	if err != nil {
		return badRequest("group is %q, expected a group ID", r.URL.Query().Get("group"))
	}
	want, err := spanOf(r)
	if err != nil {
		return err
	}
	list, step := a.series.servers.of(want.day)
	list = slices.DeleteFunc(list, func(one serverSample) bool { return one.at <= want.since })
	writeJSON(w, http.StatusOK, appendServers(nil, list, group, step))
	return nil
}

// appendServers encodes the samples of one group as JSON.
func appendServers(dst []byte, list []serverSample, group int, step time.Duration) []byte {
	dst = strconv.AppendInt(append(dst, `{"step_ms":`...), step.Milliseconds(), 10)
	dst = appendArray(append(dst, `,"at":`...), list, func(dst []byte, s serverSample) []byte { return strconv.AppendInt(dst, s.at, 10) })
	dst = append(dst, `,"servers":{`...)
	var addrs []string
	for _, s := range list {
		for _, seen := range s.list {
			if seen.group == group && !slices.Contains(addrs, seen.addr) {
				addrs = append(addrs, seen.addr)
			}
		}
	}
	slices.Sort(addrs)
	for i, addr := range addrs {
		if i > 0 {
			dst = append(dst, ',')
		}
		dst = append(strconv.AppendQuote(dst, addr), ":{"...) // Go and JSON quoting agree for addresses
		for at, name := range serverNames {
			if at > 0 {
				dst = append(dst, ',')
			}
			dst = append(append(append(dst, '"'), name...), `":`...)
			dst = appendArray(dst, list, func(dst []byte, s serverSample) []byte {
				if i, found := slices.BinarySearchFunc(s.list, serverPoint{addr: addr}, byAddr); found {
					return appendNumber(dst, s.list[i].numbers[at])
				}
				return append(dst, "null"...)
			})
		}
		dst = append(dst, '}')
	}
	return append(dst, "}}"...)
}
