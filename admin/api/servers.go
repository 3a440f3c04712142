package api

import (
	"cmp"
	"math"
	"net/http"
	"slices"
	"strconv"
	"time"
)

// ServerFigures are what a redis-server has said of itself. Those from Evicted on are counted since its start.
type ServerFigures struct {
	Addr  string
	Group int
	// Master says that the table names it as its group's master. Moving is how many slots are on their way from its group.
	Master bool
	Moving int
	// At is when it was asked; zero if it has not answered.
	At time.Time
	// Lag is NaN while it is not known.
	Ops, Clients, Memory, MaxMemory, Lag float64
	Evicted, Hits, Misses                float64
	CPU                                  time.Duration
}

// serverNames are the names of a server's numbers, in order.
var serverNames = [...]string{"ops_per_second", "clients", "memory_bytes", "maxmemory_bytes", "lag_bytes", "evicted_per_second", "hit_rate", "cpu", "master", "slots_moving"}

type serverNumbers [len(serverNames)]float32

// serverSample is the numbers of all servers at one time, by address.
type serverSample struct {
	at   int64
	list []serverSeen
}

type serverSeen struct {
	addr    string
	group   int
	numbers serverNumbers
}

func bySeen(a, b serverSeen) int { return cmp.Compare(a.addr, b.addr) }

// serverSampleOf compares what servers have said with what they had said before. It is pure.
func serverSampleOf(before, now []ServerFigures, at time.Time) serverSample {
	s := serverSample{at: at.UnixMilli()}
	for _, f := range now {
		was := ServerFigures{}
		if i := slices.IndexFunc(before, func(b ServerFigures) bool { return b.Addr == f.Addr }); i >= 0 {
			was = before[i]
		}
		s.list = append(s.list, serverSeen{addr: f.Addr, group: f.Group, numbers: f.numbers(was)})
	}
	slices.SortFunc(s.list, bySeen)
	return s
}

// numbers are those of a server since it had said was.
func (f ServerFigures) numbers(was ServerFigures) (n serverNumbers) {
	unknown := math.NaN()
	evicted, hits, cpu := unknown, unknown, unknown
	if span := f.At.Sub(was.At).Seconds(); span > 0 && !was.At.IsZero() && f.CPU >= was.CPU { // else it has started again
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
		if i < 8 && !f.At.After(was.At) { // it was not heard since
			v = unknown
		}
		n[i] = float32(v)
	}
	return n
}

// changesOfServers returns how many slots are on the move, and how many groups have got another master. It is pure.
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

// meanOfServers makes one sample of several. It is pure.
func meanOfServers(list []serverSample) serverSample {
	last := list[len(list)-1]
	mean := serverSample{at: last.at, list: slices.Clone(last.list)}
	for i := range mean.list {
		var of [][]float32
		for _, s := range list {
			if at, found := slices.BinarySearchFunc(s.list, mean.list[i], bySeen); found {
				of = append(of, s.list[at].numbers[:])
			}
		}
		setMean(mean.list[i].numbers[:], of)
	}
	return mean
}

// showServers answers with one array for each number of each server of a group, in JSON.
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

// appendServers writes samples as JSON.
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
		dst = append(strconv.AppendQuote(dst, addr), ":{"...) // an address has no other characters than JSON and Go write alike
		for at, name := range serverNames {
			if at > 0 {
				dst = append(dst, ',')
			}
			dst = append(append(append(dst, '"'), name...), `":`...)
			dst = appendArray(dst, list, func(dst []byte, s serverSample) []byte {
				if i, found := slices.BinarySearchFunc(s.list, serverSeen{addr: addr}, bySeen); found {
					return appendNumber(dst, s.list[i].numbers[at])
				}
				return append(dst, "null"...)
			})
		}
		dst = append(dst, '}')
	}
	return append(dst, "}}"...)
}
