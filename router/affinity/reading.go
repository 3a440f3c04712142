package affinity

import (
	"cmp"
	"iter"
	"slices"
	"strconv"
	"strings"

	"codis/raftstore/topology"
)

// This file finds the ways to read the names of one request as the parts of an object. Only other requests show which one is right.

const (
	// maxReadNames and maxReadLength bound the names that are searched for an ID. maxCommon is the number of common texts that are tried.
	maxReadNames  = 16
	maxReadLength = 256
	maxCommon     = 4
	// minPartialID is the length of the shortest ID that can be a part of a word.
	minPartialID = 4
	// maxWords bounds the words of one affix that can be replaced with a wildcard.
	maxWords = 6
)

// reading splits each name of a request into a head, the ID that all have in common, and a tail.
type reading struct {
	names []string
	// id is the end of common.
	id, common string
	// heads holds the length of each name's head.
	heads []int
	// generated is set if the ID starts with a whole segment that looks generated.
	generated bool
}

func (r reading) head(i int) string { return r.names[i][:r.heads[i]] }

func (r reading) tail(i int) string { return r.names[i][r.heads[i]+len(r.id):] }

// isAbsent reports whether another request lacks the ID. A small number can also be a constant there, so it must have the same place.
func (r reading) isAbsent(names []string) bool {
	return !slices.ContainsFunc(names, func(name string) bool {
		if end := r.heads[0] + len(r.id); r.generated {
			return strings.HasPrefix(name, r.names[0][:end]) && isBoundary(name, end)
		}
		return indexWhole(name, r.id) >= 0
	})
}

// distinctTags returns the hash tags of keys, or nil unless the keys are a few of one database.
func distinctTags(keys []Key) (tags []string) {
	for _, key := range keys {
		tag := string(topology.HashTag(key.Name))
		if key.DB != keys[0].DB || key.Prefix || tag == "" || len(tag) > maxReadLength {
			return nil
		}
		if !slices.Contains(tags, tag) {
			if tags = append(tags, tag); len(tags) > 2*maxReadNames {
				return nil
			}
		}
	}
	return tags
}

// readings returns a list for each text that the names have in common, the longest text first. The IDs of a list extend to the end of
// that text, and the longest is first.
func readings(names []string) (lists [][]reading) {
	if len(names) < 2 {
		return nil
	}
	plain := slices.Clone(names)
	for i, name := range plain {
		start, end := lengthField(name)
		plain[i] = name[:start] + strings.Repeat("\x00", end-start) + name[end:]
	}
	for _, find := range []finder{indexWhole, strings.Index} { // a name may have no delimiter beside its ID
		for _, text := range commonTexts(plain, find) {
			common := strings.TrimFunc(text, isDelimiter)
			if slices.ContainsFunc(lists, func(list []reading) bool {
				return strings.Contains(common, list[0].common) && len(common) < len(list[0].common)+4
			}) {
				continue
			}
			var list []reading
			for _, at := range slices.Backward(variationPoints(common)) {
				r := reading{names: names, id: common[at:], common: common, generated: isID(firstSegment(common[at:]), false)}
				byChance := at > 0 && !isDelimiter(rune(common[at-1])) && firstSegment(r.id) != r.id // as in v2:
				for _, name := range plain {
					start := find(name, text) + strings.Index(text, common) + at
					isWhole := isBoundary(name, start) && isBoundary(name, start+len(r.id))
					r.heads, r.generated = append(r.heads, start), r.generated && isWhole
					byChance = byChance || !isWhole && (len(r.id) < minPartialID || strings.Trim(r.id, digits) == "")
				}
				if !byChance {
					list = append(list, r)
				}
			}
			if list == nil {
				continue
			}
			lists = append(lists, list)
		}
	}
	return lists
}

// finder returns the position of a text in a name, or -1.
type finder func(name, text string) int

// indexWhole finds the last occurrence of a text that neither starts nor ends within a word or number. Constants tend to come first.
func indexWhole(name, text string) int {
	for end := len(name); ; {
		at := strings.LastIndex(name[:end], text)
		if at < 0 || isBoundary(name, at) && isBoundary(name, at+len(text)) {
			return at
		}
		end = at + len(text) - 1
	}
}

// isBoundary reports whether a position is outside the words and numbers of a name. A counter can follow a word directly.
func isBoundary(name string, at int) bool {
	if at == 0 || at == len(name) || isDelimiter(rune(name[at-1])) || isDelimiter(rune(name[at])) {
		return true
	}
	before, after := name[strings.LastIndexFunc(name[:at], isDelimiter)+1:at], firstSegment(name[at:])
	return !strings.ContainsAny(before, digits) && strings.Trim(after, digits) == "" && !isID(before+after, false)
}

// commonTexts returns the longest texts that all names contain, and that are not part of a longer one.
func commonTexts(names []string, find finder) (texts []string) {
	shortest := slices.MinFunc(names, func(a, b string) int { return len(a) - len(b) })
	isCommon := func(text string, find finder) bool {
		return !slices.ContainsFunc(names, func(name string) bool { return find(name, text) < 0 })
	}
	for start, longest, covered := 0, 0, 0; start < len(shortest); start++ {
		for longest = max(longest, start); longest < len(shortest) && isCommon(shortest[start:longest+1], strings.Index); {
			longest++
		}
		for end := longest; end > max(start, covered); end-- {
			if text := shortest[start:end]; isCommon(text, find) {
				if covered = end; strings.TrimFunc(text, isDelimiter) != "" && !slices.Contains(texts, text) {
					texts = append(texts, text)
				}
				break
			}
		}
	}
	slices.SortStableFunc(texts, func(a, b string) int { return len(b) - len(a) })
	return texts[:min(len(texts), maxCommon)]
}

// lengthField returns where a serializer has stored the length of a name: in a byte of a binary header, or in decimal before a quote.
func lengthField(name string) (start, end int) {
	isBinary := func(c byte) bool { return c < ' ' || c > '~' }
	for at := min(len(name), 8) - 1; at >= 0; at-- {
		if rest := len(name) - at - 1; rest > 0 && int(name[at]) == rest && (isBinary(name[at]) || at > 0 && isBinary(name[at-1])) {
			return at, at + 1
		}
	}
	if head, rest, quoted := strings.Cut(name, `:"`); quoted {
		if length := strconv.Itoa(strings.LastIndexByte(rest, '"')); strings.HasSuffix(head, ":"+length) {
			return len(head) - len(length), len(head)
		}
	}
	return 0, 0
}

// sharedFields yields a reading for each field of the first name that all names have. Unlike readings, it is cheap enough for requests that
// need no rule.
func sharedFields(names []string) iter.Seq[reading] {
	return func(yield func(reading) bool) {
		for at := 0; len(names) > 1 && at < len(names[0]); {
			segment := firstSegment(names[0][at:])
			r := reading{names: names, id: segment, generated: isID(segment, false)}
			if field, _, _ := strings.Cut(names[0][at:], ":"); r.generated && !slices.ContainsFunc(names, func(name string) bool { return !strings.Contains(name, field) }) {
				r.id = field
			}
			at += len(r.id) + 1
			for i := 0; segment != "" && i < len(names) && len(r.heads) == i; i++ {
				if head := indexWhole(names[i], r.id); head >= 0 {
					r.heads = append(r.heads, head)
				}
			}
			if len(r.heads) == len(names) && !yield(r) {
				return
			}
		}
	}
}

// isVersion reports whether the ID of a reading precedes another one in each name, as in :1:page:7 and :1:page:8.
func (r reading) isVersion() bool {
	for i := range r.names {
		if r.head(i) != r.head(0) || stem(r.tail(i)) == r.tail(i) {
			return false
		}
	}
	return true
}

// wildcards selects the segments of a head or tail that a pattern replaces.
type wildcards struct {
	// generated selects those that look generated, and the length that a serializer has added.
	generated bool
	words     []string
}

// pattern returns the text of the pattern for one name.
func (r reading) pattern(i int, w wildcards) string {
	head, tail := r.head(i), r.tail(i)
	var before string
	if start, end := lengthField(r.names[i]); w.generated && end > 0 && end <= len(head) && int(head[start]) == len(r.names[i])-end {
		before, head = topology.QuotePattern(head[:start])+"?", head[end:]
	}
	// The delimiter next to the ID stays between wildcards too, since it may also occur within the ID.
	return before + w.apply(head, head[max(len(head)-1, 0):]) + topology.AnyID + w.apply(tail, tail[:min(len(tail), 1)])
}

// apply returns the pattern for a head or tail. It merges adjacent wildcards, unless the delimiter between them contains kept.
func (w wildcards) apply(text, kept string) (pattern string) {
	for gap := ""; text != ""; {
		segment := firstSegment(text)
		if segment == "" {
			gap, text = gap+text[:1], text[1:]
			if text == "" {
				pattern += topology.QuotePattern(gap)
			}
			continue
		}
		isPart := strings.HasSuffix(pattern, "*") && gap != "" && len(segment) == 4 && strings.Trim(segment, digits+"abcdefABCDEF") == "" // of a UUID
		switch isWild := w.generated && (isID(segment, false) || isPart) || slices.Contains(w.words, segment); {
		case !isWild:
			pattern += topology.QuotePattern(gap + segment)
		case !strings.HasSuffix(pattern, "*") || strings.Contains(gap, kept):
			pattern += topology.QuotePattern(gap) + "*"
		}
		gap, text = "", text[len(segment):]
	}
	return pattern
}

// widenings returns the runs of words in the heads and tails, the shortest first. One of them may be a second part that varies. Words that
// all names share are left out: if they vary, they belong to the ID.
func (r reading) widenings() (all []wildcards) {
	isShared := func(word string) bool {
		return !slices.ContainsFunc(r.names, func(name string) bool { return indexWhole(name, word) < 0 })
	}
	for i := range r.names[:min(len(r.names), maxObjectKeys)] {
		for _, affix := range []string{r.tail(i), r.head(i)} {
			words := slices.DeleteFunc(strings.FieldsFunc(affix, isDelimiter), func(word string) bool { return isID(word, false) || strings.Contains(r.common, word) && isShared(word) })
			for from := range words[:min(len(words), maxWords)] {
				for to := from + 1; to <= min(len(words), maxWords); to++ {
					if !slices.ContainsFunc(all, func(w wildcards) bool { return slices.Equal(w.words, words[from:to]) }) {
						all = append(all, wildcards{true, words[from:to]})
					}
				}
			}
		}
	}
	slices.SortStableFunc(all, func(a, b wildcards) int { return cmp.Compare(len(a.words), len(b.words)) })
	return all
}

// object returns the reading as prefixes and a separator, or nil if it has no such form. others holds the IDs of similar requests.
func (r reading) object(others []string) *Object {
	id, rest, _ := strings.Cut(r.id, ":")
	if stem(rest) != rest || slices.ContainsFunc(others, func(other string) bool {
		_, theirs, _ := strings.Cut(other, ":")
		return theirs != rest
	}) {
		return nil
	}
	o := Object{ID: id}
	var prefixes []string
	for i, name := range r.names {
		prefix, tail := r.head(i), name[r.heads[i]+len(id):]
		_, length := lengthField(name)
		if o.Separator = cmp.Or(o.Separator, tail[:min(len(tail), 1)]); tail != "" && tail[:1] != o.Separator || prefix == "" || ruleText([]byte(prefix)) != prefix || length > 0 {
			return nil
		}
		if slices.Contains(prefixes, prefix) {
			continue
		}
		nested := slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(p, prefix) || strings.HasPrefix(prefix, p) })
		if prefixes = append(prefixes, prefix); nested || len(prefixes) > maxObjectKeys {
			return nil
		}
	}
	o.Separator = cmp.Or(o.Separator, ":")
	if c := o.Separator[0]; !isDelimiter(rune(c)) || c <= ' ' || c > '~' || c == '{' || c == '}' ||
		slices.ContainsFunc(append(others, id), func(id string) bool { return c != ':' && strings.Contains(id, o.Separator) }) {
		return nil
	}
	// The keys with the first prefix stay in their slots. The shortest prefix is usually that of the record itself.
	slices.SortStableFunc(prefixes, func(a, b string) int { return len(a) - len(b) })
	if o.Prefix = prefixes[0]; len(prefixes) > 1 {
		o.Others = "{" + strings.Join(prefixes[1:], "{")
	}
	return &o
}
