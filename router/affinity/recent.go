package affinity

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"codis/raftstore/topology"
)

const (
	// trafficExpiry is how long after its last request a kind of traffic counts as stopped.
	trafficExpiry = 30 * time.Second
	// maxTraffic is the number of kinds of traffic that a node reports, and maxTrafficKeys the number of prefixes of each.
	maxTraffic     = 12
	maxTrafficKeys = 3
	// maxTrafficText bounds the text that a client controls, because a node's report has a size limit.
	maxTrafficText = 160
	// steadyRequests is the number of requests for rules that distinguishes an application from a command that someone has typed.
	steadyRequests = 5
)

// Traffic describes the current requests of one kind that wait for rules or are refused. Nodes report it to the leader.
type Traffic struct {
	// Keys holds some prefixes of the latest request.
	Keys []topology.KeyPrefix `json:"keys"`
	// Commands names the command, or those of the transaction.
	Commands string `json:"commands"`
	// Example names the script of the latest request and a few of its keys. It is empty for other requests.
	Example string `json:"example,omitempty"`
	// Client identifies the latest client.
	Client   string `json:"client"`
	Requests int    `json:"requests"`
	Refused  bool   `json:"refused,omitempty"`

	last time.Time
}

// recent holds a node's Traffic, the most recently seen last. It is safe for concurrent use.
type recent struct {
	mu   sync.Mutex
	list []Traffic
}

func (r *recent) forget() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.list = nil
}

// Count adds a request to the node's Traffic. It sets the Keys, Example and Requests of t.
func (r *Recorder) Count(u Use, t Traffic, now time.Time) {
	t.Keys, t.Client = familyOfKeys(u), t.Client[:min(len(t.Client), maxTrafficText)]
	t.Keys, t.Requests, t.last = t.Keys[:min(len(t.Keys), maxTrafficKeys)], 1, now
	if u.Script != "" {
		t.Example = fmt.Sprintf("script %.40s with %s", u.Script, exampleOf(u.Keys))
	}
	r.recent.mu.Lock()
	defer r.recent.mu.Unlock()
	list := slices.DeleteFunc(r.recent.list, func(old Traffic) bool {
		expired := now.Sub(old.last) >= trafficExpiry
		same := !expired && old.Commands == t.Commands && old.Refused == t.Refused && overlap(old.Keys, t.Keys)
		if same {
			t.Requests += old.Requests
		}
		return same || expired
	})
	r.recent.list = append(list[max(0, len(list)+1-maxTraffic):], t)
}

// exampleOf quotes the first keys and the last one, which is the undeclared one if there is any.
func exampleOf(keys []Key) string {
	var names []string
	for i, key := range keys {
		switch {
		case key.Name == nil, key.Prefix && len(key.Name) == 0:
			return "the whole database"
		case i >= maxTrafficKeys-1 && i < len(keys)-1:
		default:
			names = append(names, strconv.Quote(string(key.Name[:min(len(key.Name), maxTrafficText/maxTrafficKeys)])))
		}
	}
	return "the keys " + strings.Join(names, ", ")
}

// Traffic returns the kinds of requests that have not stopped.
func (r *Recorder) Traffic(now time.Time) []Traffic {
	r.recent.mu.Lock()
	defer r.recent.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(r.recent.list), func(t Traffic) bool { return now.Sub(t.last) >= trafficExpiry })
}

// Affected returns the part of the traffic that the suggestion is about. failing is set if requests are refused, or keep using up
// the rules for exact keys.
func (s Suggestion) Affected(all []Traffic) (own []Traffic, failing bool) {
	requests := 0
	for _, t := range all {
		if coversAll(s.keys, t.Keys) && (t.Refused || !hasDatabase(s.keys) || hasDatabase(t.Keys)) || t.Refused && !hasDatabase(t.Keys) && overlap(s.keys, t.Keys) {
			own, requests, failing = append(own, t), requests+t.Requests, failing || t.Refused
		}
	}
	return own, failing || s.foreseen && requests >= steadyRequests
}
