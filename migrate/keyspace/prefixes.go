package keyspace

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/affinity"
	"codis/router/resp"
)

const (
	// maxPrefixes is the number of prefixes that are told apart in a database. The smallest ones beyond it count as wider prefixes.
	maxPrefixes = 4096
	// minMeasured is the number of keys of each prefix that are measured even beyond Survey.MaxKeys.
	minMeasured = 1000
	// minOutliers is the number of unusually large keys that a prefix must have for them to count as typical, and to be extrapolated.
	minOutliers = 4
	// minFamily is the number of keys below which a prefix probably contains the name of one object, as in "user:alice:".
	minFamily = 3
	// precision multiplies the estimates until they are merged. Rounding thousands of single keys from 1.4 to 1 would distort their sum.
	precision = 100
)

// Prefix is the estimated size of the keys that share a prefix.
type Prefix struct {
	Prefix     string `json:"key_prefix" doc:"Empty for the keys without a prefix, and for rare prefixes if there are thousands"`
	Keys       int64  `json:"keys"`
	Bytes      int64  `json:"bytes" doc:"Size as estimated by MEMORY USAGE"`
	NoTTLKeys  int64  `json:"no_ttl_keys" doc:"Number of keys that never expire"`
	NoTTLBytes int64  `json:"no_ttl_bytes" doc:"Size of the keys that never expire"`
}

func (p *Prefix) add(more Prefix, factor float64) {
	scaled := func(n int64) int64 { return int64(float64(n)*factor + 0.5) }
	p.Keys, p.Bytes = p.Keys+scaled(more.Keys), p.Bytes+scaled(more.Bytes)
	p.NoTTLKeys, p.NoTTLBytes = p.NoTTLKeys+scaled(more.NoTTLKeys), p.NoTTLBytes+scaled(more.NoTTLBytes)
}

// SumPrefixes adds up the entries that have the same prefix, and sorts the result by size, largest first.
func SumPrefixes(list []Prefix) []Prefix {
	sums := map[string]Prefix{}
	for _, p := range list {
		p.add(sums[p.Prefix], 1)
		sums[p.Prefix] = p
	}
	return slices.SortedFunc(maps.Values(sums), func(a, b Prefix) int {
		return cmp.Or(cmp.Compare(b.Bytes, a.Bytes), cmp.Compare(a.Prefix, b.Prefix))
	})
}

// Usage is the result of MeasurePrefixes. In the entries of its Slots, only Bytes is set.
type Usage struct {
	Load
	// Prefixes is sorted by size, largest first.
	Prefixes []Prefix
	// narrow is the input of MergePrefixes, multiplied by precision.
	narrow []Prefix
}

// MergePrefixes returns the prefixes of several servers, largest first. A prefix is merged into a wider one unless it has 10% of all
// bytes, or minFamily keys and 1% of all bytes or keys. Only the sums decide, or a prefix would be listed with a part of its size.
func MergePrefixes(usages ...Usage) (list []Prefix) {
	var total Prefix
	byLength, longest := map[int][]Prefix{}, 0
	for _, u := range usages {
		for _, p := range u.narrow {
			total.add(p, 1)
			byLength[len(p.Prefix)], longest = append(byLength[len(p.Prefix)], p), max(longest, len(p.Prefix))
		}
	}
	for length := longest; length >= 0; length-- {
		for _, p := range SumPrefixes(byLength[length]) {
			notable := 10*p.Bytes >= total.Bytes || p.Keys >= minFamily*precision && (100*p.Bytes >= total.Bytes || 100*p.Keys >= total.Keys)
			if wider := affinity.WiderPrefix(p.Prefix); notable || wider == "" {
				list = append(list, Prefix{Prefix: p.Prefix})
				list[len(list)-1].add(p, 1.0/precision)
			} else {
				p.Prefix = wider
				byLength[len(wider)] = append(byLength[len(wider)], p)
			}
		}
	}
	return SumPrefixes(list)
}

// MeasurePrefixes is like Measure, but counts by prefix. Scanning names is much cheaper than querying sizes, so the scan continues beyond
// s.MaxKeys, until s.Until. In that part, it queries sizes only for prefixes with fewer than minMeasured measured keys. It ignores
// s.Classify, s.Memory, s.DB and s.Keys.
func MeasurePrefixes(ctx context.Context, s Survey) (Usage, error) {
	c, err := redis.Dial(ctx, s.Target)
	if err != nil {
		return Usage{}, err
	}
	defer c.Close()
	sizes, err := databases(ctx, c.Do)
	if err != nil {
		return Usage{}, err
	}
	var u Usage
	var left int64
	u.Slots = map[int]topology.SlotLoad{}
	for _, keys := range sizes {
		left += keys
	}
	for _, db := range slices.Sorted(maps.Keys(sizes)) {
		scan := prefixScan{Survey: s, usage: &u, c: c, db: db, tallies: map[string]*tally{}}
		if !s.Until.IsZero() { // each database gets its share of the time
			scan.Until = time.Now().Add(time.Duration(float64(time.Until(s.Until)) * float64(sizes[db]) / float64(max(left, 1))))
		}
		if err := scan.run(ctx, sizes[db]); err != nil {
			return Usage{}, fmt.Errorf("database %d: %w", db, err)
		}
		left -= sizes[db]
	}
	u.Prefixes = MergePrefixes(u)
	for _, p := range u.Prefixes {
		u.Keys, u.Bytes = u.Keys+p.Keys, u.Bytes+p.Bytes
	}
	err = u.addTypes(ctx, c)
	return u, err
}

// tally holds the scanned keys of one prefix.
type tally struct {
	ordinary, outliers Prefix
	unmeasured         int64
	// folded holds further keys, which are extrapolated but say nothing about the size of the unmeasured ones.
	folded Prefix
}

// estimate extrapolates to a database that has scale times the scanned keys.
func (t tally) estimate(scale float64) Prefix {
	if t.outliers.Keys >= minOutliers {
		t.ordinary.add(t.outliers, 1)
		t.outliers = Prefix{}
	}
	t.outliers.add(t.ordinary, scale*float64(t.ordinary.Keys+t.unmeasured)/float64(max(t.ordinary.Keys, 1)))
	t.outliers.add(t.folded, scale)
	return t.outliers
}

// prefixScan is the state of MeasurePrefixes in one database.
type prefixScan struct {
	Survey
	usage   *Usage
	c       *resp.Client
	db      int
	scanned int64
	tallies map[string]*tally
	// slotBytes excludes outliers.
	slotBytes [topology.SlotCount]int64
}

func (s *prefixScan) run(ctx context.Context, keys int64) error {
	if _, err := s.c.Do(ctx, "SELECT", strconv.Itoa(s.db)); err != nil {
		return err
	}
	var skipped int64
	for page, err := range Selected(ctx, s.c.Do) {
		if s.scanned > 0 && !s.Until.IsZero() && time.Now().After(s.Until) {
			skipped = max(0, keys-s.scanned)
			break
		}
		if err = cmp.Or(err, s.add(ctx, page)); err != nil {
			return err
		}
	}
	u, scale := s.usage, float64(s.scanned+skipped)/float64(max(s.scanned, 1))
	u.Scanned, u.Total = u.Scanned+s.scanned, u.Total+s.scanned+skipped
	u.narrow = append(u.narrow, s.estimates(scale)...)
	for slot, bytes := range s.slotBytes {
		if bytes > 0 {
			sample(u.Slots).add(slot, topology.SlotLoad{Bytes: int64(float64(bytes) * scale)})
		}
	}
	return nil
}

// estimates extrapolates all tallies, in units of 1/precision.
func (s *prefixScan) estimates(scale float64) (list []Prefix) {
	s.foldSmallest()
	s.foldScatteredOutliers()
	for name, t := range s.tallies {
		p := t.estimate(scale * precision)
		if t.outliers.Keys < minOutliers { // estimate has counted them once
			p.add(t.outliers, precision-1)
		}
		if p.Prefix = name; p.Keys > 0 {
			list = append(list, p)
		}
	}
	return list
}

func (s *prefixScan) tallyOf(prefix string) *tally {
	t := s.tallies[prefix]
	if t == nil {
		t = new(tally)
		s.tallies[strings.Clone(prefix)] = t
	}
	return t
}

// foldSmallest adds the tallies with the fewest bytes to those of wider prefixes, until maxPrefixes remain.
func (s *prefixScan) foldSmallest() {
	for len(s.tallies) > maxPrefixes {
		var sizes []Prefix
		for name, t := range s.tallies {
			if name != "" {
				sizes = append(sizes, Prefix{Prefix: name, Bytes: t.estimate(1).Bytes})
			}
		}
		slices.SortFunc(sizes, func(a, b Prefix) int { return cmp.Compare(a.Bytes, b.Bytes) })
		for _, p := range sizes[:len(s.tallies)-maxPrefixes] {
			if size := s.tallies[p.Prefix].estimate(1); size.Bytes == p.Bytes { // otherwise it has just grown, and is ranked again
				s.tallyOf(affinity.WiderPrefix(p.Prefix)).folded.add(size, 1)
				delete(s.tallies, p.Prefix)
			}
		}
	}
}

// foldScatteredOutliers has large keys extrapolated that are common under their first word, although each has its own prefix.
func (s *prefixScan) foldScatteredOutliers() {
	byWord := map[string][]*tally{}
	for name, t := range s.tallies {
		if t.outliers.Keys > 0 && t.ordinary.Keys < minMeasured {
			for affinity.WiderPrefix(name) != "" {
				name = affinity.WiderPrefix(name)
			}
			byWord[name] = append(byWord[name], t)
		}
	}
	for _, tallies := range byWord {
		if len(tallies) < minOutliers {
			continue
		}
		for _, t := range tallies {
			t.folded.add(t.outliers, 1)
			t.outliers = Prefix{}
		}
	}
}

// add counts one page.
func (s *prefixScan) add(ctx context.Context, p Page) error {
	var commands [][]string
	var measured []int
	if len(s.tallies) > 2*maxPrefixes {
		s.foldSmallest()
	}
	tallies := make([]*tally, len(p.Keys))
	for i := range p.Keys {
		key := &p.Keys[i]
		if key.Slot = s.Placement.Slot(s.db, key.Name); !s.Owns(key.Slot) {
			continue
		}
		name := string(key.Name)
		tallies[i] = s.tallyOf(affinity.NarrowestPrefix(name))
		if t := tallies[i]; s.MaxKeys > 0 && s.scanned >= s.MaxKeys && t.ordinary.Keys >= minMeasured {
			t.unmeasured++
			s.slotBytes[key.Slot] += t.ordinary.Bytes / t.ordinary.Keys
			continue
		}
		commands, measured = append(commands, []string{"MEMORY", "USAGE", name}, []string{"PTTL", name}), append(measured, i)
	}
	s.scanned += int64(len(p.Keys) + len(p.Reserved))
	replies, err := s.c.Pipeline(ctx, commands...)
	if err != nil {
		return err
	}
	for i, at := range measured {
		key, size, ttl := p.Keys[at], replies[2*i], replies[2*i+1]
		if err := cmp.Or(size.Err(), ttl.Err()); err != nil {
			return err
		}
		one := Prefix{Keys: 1, Bytes: size.Int}
		if ttl.Int == -1 {
			one.NoTTLKeys, one.NoTTLBytes = one.Keys, one.Bytes
		}
		if t := tallies[at]; one.Bytes >= outlier {
			t.outliers.add(one, 1)
			sample(s.usage.Slots).add(key.Slot, topology.SlotLoad{Bytes: one.Bytes})
		} else if one.Bytes > 0 { // otherwise the key was deleted after the scan
			t.ordinary.add(one, 1)
			s.slotBytes[key.Slot] += one.Bytes
		}
		if s.usage.amongBiggest(one.Bytes, s.Biggest) {
			s.usage.addBiggest(BigKey{Key: string(key.Name), Bytes: one.Bytes, DB: s.db, Slot: key.Slot}, s.Biggest)
		}
	}
	return nil
}
