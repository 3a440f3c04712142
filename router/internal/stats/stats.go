// Package stats counts requests without locks, and turns the counts into rates and Prometheus metrics.
package stats

import (
	"bytes"
	"sync"
	"sync/atomic"

	"codis/router/command"
)

// holdRefusal is why a request for a paused slot got TRYAGAIN.
type holdRefusal uint8

const (
	RefusedLate holdRefusal = iota // the pause has exceeded hold-deadline
	RefusedFull                    // the wait queue is full
	numHoldRefusals
)

func (h holdRefusal) String() string { return [...]string{"deadline", "queue_full"}[h] }

// Loss is why a request got no reply from its server.
type Loss uint8

const (
	LossClosed  Loss = iota // the connection was closed
	LossTimeout             // backend-timeout expired
	LossGarbage             // an invalid or unsolicited reply
	LossUnsent              // never sent: the connection could not be made or used
	numLosses
)

func (l Loss) String() string { return [...]string{"closed", "timeout", "garbage", "unsent"}[l] }

// Event is a reason to refuse or close a client.
type Event uint8

const (
	Evicted Event = iota
	OverQueryLimit
	OverOutputLimit
	DeniedAuth
	DeniedCommand
	DeniedKey
	DeniedChannel
	numEvents
)

// String returns the event's field in INFO.
func (e Event) String() string {
	return [...]string{"evicted_clients", "client_query_buffer_limit_disconnections", "client_output_buffer_limit_disconnections",
		"acl_access_denied_auth", "acl_access_denied_cmd", "acl_access_denied_key", "acl_access_denied_channel"}[e]
}

// Family holds the counters of one command family.
type Family struct {
	Histogram
	Errors [numErrorCodes]uint64
}

// Failed returns the number of error replies.
func (f *Family) Failed() (n uint64) {
	for _, count := range f.Errors {
		n += count
	}
	return n
}

// Command holds the counters of one command, as in INFO commandstats.
type Command struct {
	// Calls counts executions, and Failed the ones that returned an error. Rejected counts requests that were not executed.
	Calls, Failed, Rejected uint64
	Nanos                   uint64
}

func (c *Command) add(o Command) {
	c.Calls, c.Failed, c.Rejected, c.Nanos = c.Calls+o.Calls, c.Failed+o.Failed, c.Rejected+o.Rejected, c.Nanos+o.Nanos
}

// since returns the difference from an earlier sample.
func (c Command) since(o Command) Command {
	return Command{Calls: c.Calls - o.Calls, Failed: c.Failed - o.Failed, Rejected: c.Rejected - o.Rejected, Nanos: c.Nanos - o.Nanos}
}

// Server holds one loop's counters for a server address. They last until the address leaves the table.
type Server struct {
	// Histogram measures requests and their parts, from dispatch to reply.
	Histogram
	Errors [numErrorCodes]uint64
	// BytesIn counts bytes received from the server, and BytesOut bytes sent to it.
	BytesIn, BytesOut uint64
	// Dials counts connection attempts, and DialErrors the failed ones.
	Dials, DialErrors uint64
	// Lost counts requests without a reply, by reason.
	Lost [numLosses]uint64
	// Writes is the loop's counter for Router.Acknowledged.
	Writes *atomic.Uint64
}

// Observe counts a reply.
func (s *Server) Observe(nanos int64, reply []byte) {
	s.Histogram.Observe(nanos)
	if len(reply) > 0 && reply[0] == '-' {
		s.Errors[errorCode(reply)]++
	}
}

// Add adds the counters of another loop.
func (s *Server) Add(o *Server) {
	s.Histogram.add(&o.Histogram)
	addAll(s.Errors[:], o.Errors[:])
	addAll(s.Lost[:], o.Lost[:])
	s.BytesIn += o.BytesIn
	s.BytesOut += o.BytesOut
	s.Dials += o.Dials
	s.DialErrors += o.DialErrors
}

// addAll adds counts to sums, element by element.
func addAll(sums, counts []uint64) {
	for i, n := range counts {
		sums[i] += n
	}
}

// Loop holds the counters of one event loop. They are plain integers, which a scrape copies on that loop.
type Loop struct {
	Family                   [command.NumFamilies]Family
	Commands                 [command.MaxID + 1]Command // by command ID
	Accepted, ProtocolErrors uint64                     // client connections
	BytesIn, BytesOut        uint64                     // client traffic
	// Held counts requests that waited for a pause, LeaseLost those whose lease expired before the reply.
	Held, LeaseLost    uint64
	HotReads, HotDrops uint64    // hits and invalidations of the hot-key cache
	Waits              Histogram // time before dispatch, of requests that had to wait
	HoldRefused        [numHoldRefusals]uint64
	// Delays measures how late ticks ran. Rounds measures the duration of sampled event loop iterations.
	Delays, Rounds Histogram
	Events         [numEvents]uint64
}

// Observe counts a request with its reply.
func (s *Loop) Observe(family uint8, id uint16, nanos int64, reply []byte) {
	f, c := &s.Family[family], &s.Commands[id]
	f.Observe(nanos)
	c.Calls++
	c.Nanos += uint64(max(nanos, 0))
	if len(reply) > 0 && reply[0] == '-' {
		f.Errors[errorCode(reply)]++
		c.Failed++
	}
}

// ObserveLocal counts a request that the proxy served itself.
func (s *Loop) ObserveLocal(cmd *command.Command, reply []byte) {
	f, c := &s.Family[cmd.Family], &s.Commands[cmd.ID]
	f.Observe(0)
	if len(reply) > 0 && reply[0] == '-' {
		f.Errors[errorCode(reply)]++
		c.Rejected++
	} else {
		c.Calls++
	}
}

// Add adds the counters of another loop.
func (s *Loop) Add(o *Loop) {
	for i := range s.Family {
		a, b := &s.Family[i], &o.Family[i]
		a.Histogram.add(&b.Histogram)
		addAll(a.Errors[:], b.Errors[:])
	}
	for i := range s.Commands {
		s.Commands[i].add(o.Commands[i])
	}
	s.Accepted += o.Accepted
	s.BytesIn += o.BytesIn
	s.BytesOut += o.BytesOut
	s.ProtocolErrors += o.ProtocolErrors
	s.Held += o.Held
	s.LeaseLost += o.LeaseLost
	s.HotReads += o.HotReads
	s.HotDrops += o.HotDrops
	s.Waits.add(&o.Waits)
	addAll(s.HoldRefused[:], o.HoldRefused[:])
	addAll(s.Events[:], o.Events[:])
	s.Delays.add(&o.Delays)
	s.Rounds.add(&o.Rounds)
}

// ErrorCodes are the codes that metrics distinguish. The rest count as "other", so clients cannot create new series.
var ErrorCodes = [...]string{
	"other", "ERR", "ASK", "BUSY", "BUSYGROUP", "BUSYKEY", "CLUSTERDOWN", "CROSSSLOT", "EXECABORT", "LOADING",
	"MASTERDOWN", "MISCONF", "MOVED", "NOAUTH", "NOGROUP", "NOPERM", "NOREPLICAS", "NOSCRIPT", "OOM", "READONLY",
	"TRYAGAIN", "UNBLOCKED", "WRONGPASS", "WRONGTYPE",
}

const numErrorCodes = len(ErrorCodes)

// codeIndex maps each code to its index in ErrorCodes. It is immutable.
var codeIndex = func() map[string]uint8 {
	index := make(map[string]uint8, numErrorCodes)
	for i, code := range ErrorCodes {
		index[code] = uint8(i)
	}
	return index
}()

// errorCode returns the index of a reply's code in ErrorCodes.
func errorCode(reply []byte) uint8 {
	code := reply[1:]
	if end := bytes.IndexAny(code, " \r"); end >= 0 {
		code = code[:end]
	}
	return codeIndex[string(code)]
}

// AckedWrites counts successful writes by server address. Each loop updates its own counter once per batch of replies.
type AckedWrites struct {
	mu     sync.Mutex
	byAddr map[string][]*atomic.Uint64
}

// Counter returns a loop's counter for a server.
func (a *AckedWrites) Counter(addr string, loop int) *atomic.Uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.byAddr == nil {
		a.byAddr = map[string][]*atomic.Uint64{}
	}
	counters := a.byAddr[addr]
	for len(counters) <= loop {
		counters = append(counters, new(atomic.Uint64))
	}
	a.byAddr[addr] = counters
	return counters[loop]
}

// Sum returns a server's count over all loops.
func (a *AckedWrites) Sum(addr string) (sum uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, c := range a.byAddr[addr] {
		sum += c.Load()
	}
	return sum
}

// ErrorCode returns the element of ErrorCodes for an error reply.
func ErrorCode(reply []byte) string { return ErrorCodes[errorCode(reply)] }
