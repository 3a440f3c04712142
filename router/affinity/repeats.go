package affinity

import (
	"fmt"
	"hash/maphash"
	"sync"
	"sync/atomic"

	"codis/raftstore/topology"
)

// maxCounted is the number of kinds of requests that repeats counts.
const maxCounted = 4096

var repeatSeed = maphash.MakeSeed()

// repeats counts, for each kind of request, the distinct sets of keys that it has used on this node. It is safe for concurrent use.
type repeats struct {
	// recent holds the digests of recent key sets, so that a request that repeats the same keys takes no lock.
	recent [1024]atomic.Uint64

	mu     sync.Mutex
	counts map[string]int
}

// entry returns the prefixes that automatic rules must cover for a use. The parameter wide is the more general entry that Observe would
// record. needed is false as long as a few rules for exact keys would serve such requests.
func (r *repeats) entry(u Use, wide topology.Affinity) (_ topology.Affinity, needed bool) {
	tight := topology.Affinity{Kind: u.Kind, Keys: familyOfKeys(u), Scripts: wide.Scripts}
	var digest uint64
	if objects := objectsOf(u.Keys); len(objects) > 0 {
		inner := objects[len(objects)-1]
		tight.Keys, tight.Separator = []topology.KeyPrefix{{DB: u.Keys[0].DB, Prefix: inner.Prefix}}, inner.Separator
		return tight, r.isNew(maphash.String(repeatSeed, inner.Prefix+inner.ID)) && r.count(fmt.Sprint(tight))
	}
	if u.Script != "" || namesOfKeys(u.Keys) == nil {
		return tight, true
	}
	for _, key := range u.Keys {
		digest += maphash.Bytes(repeatSeed, key.Name)
	}
	// Names that share a text are an object if that text varies, so only those with the same one count together.
	shared := ""
	for field := range sharedFields(distinctTags(u.Keys)) {
		shared += field.id
	}
	return tight, r.isNew(digest) && r.count(fmt.Sprint(wide, shared))
}

func (r *repeats) isNew(digest uint64) bool {
	return r.recent[digest%uint64(len(r.recent))].Swap(digest) != digest
}

// count counts a request, and reports whether there have been many of its kind.
func (r *repeats) count(kind string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.counts == nil || len(r.counts) >= maxCounted {
		r.counts = map[string]int{}
	}
	r.counts[kind]++
	return r.counts[kind] >= manyAlike
}

func (r *repeats) forget() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.counts = nil
}
