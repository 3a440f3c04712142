package affinity

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"codis/raftstore/topology"
)

// Key names are parsed as segments of letters and digits, separated by delimiters.

const (
	maxPrefixBytes = 96
	digits         = "0123456789"
	// anyDB marks a rule that applies to all databases.
	anyDB = -1
)

func isDelimiter(r rune) bool {
	return r < utf8.RuneSelf && !unicode.IsLetter(r) && !unicode.IsDigit(r)
}

// printable returns the longest prefix of a name that can be stored as text and used in a rule.
func printable(name []byte) string {
	text := string(name[:min(len(name), maxPrefixBytes)])
	if end := strings.IndexFunc(text, func(r rune) bool { return r == utf8.RuneError || !unicode.IsPrint(r) || strings.ContainsRune(`{}\`, r) }); end >= 0 {
		return text[:end]
	}
	return text
}

// isID reports whether a segment looks generated: a number, part of a UUID, a digest or a random token. The test is stricter for
// the first segment, because dropping it would leave no prefix.
func isID(segment string, first bool) bool {
	mixed := strings.ContainsAny(strings.TrimRight(segment, digits), digits)
	return segment != "" && strings.Trim(segment, digits) == "" ||
		len(segment) >= 8 && strings.Trim(segment, digits+"abcdefABCDEF") == "" ||
		mixed && (len(segment) >= 16 || len(segment) >= 8 && !first)
}

func firstSegment(name string) string {
	if end := strings.IndexFunc(name, isDelimiter); end >= 0 {
		return name[:end]
	}
	return name
}

// stem truncates a name before its first ID, or before a trailing counter.
func stem(name string) string {
	for at := 0; at < len(name); {
		segment := firstSegment(name[at:])
		if isID(segment, at == 0) {
			return name[:at]
		}
		at += len(segment) + 1
	}
	return strings.TrimRight(name, digits)
}

// parent returns the next wider prefix.
func parent(prefix string) string {
	prefix = strings.TrimRightFunc(prefix, isDelimiter)
	if shorter := strings.TrimRight(prefix, digits); shorter != prefix {
		return shorter
	}
	return prefix[:strings.LastIndexFunc(prefix, isDelimiter)+1]
}

// unpredictable matches keys that show that an application without a namespace also uses names with no fixed prefix:
//   - a priority queue of Celery, whose workers name their reply queues after a UUID;
//   - host:pid:nonce, as in Sidekiq, since the next process may run on another host.
var unpredictable = regexp.MustCompile(`^[^:]*\x06\x16\d$|^[^:]+:\d+:[0-9a-f]{12}$`)

// hasStrayTag reports whether a key shares a namespace with other keys but has an unrelated hash tag, as in bull:mail:{3f2a}.
// Prefix rules match only the tag, which differs for every such key.
func hasStrayTag(key Key, keys []Key) bool {
	tag := topology.HashTag(key.Name)
	if len(tag) == len(key.Name) {
		return false
	}
	namespace, family := firstSegment(printable(key.Name)), firstSegment(stem(printable(tag)))
	return namespace != "" && slices.ContainsFunc(keys[:min(len(keys), maxPrefixes)], func(other Key) bool {
		return firstSegment(printable(other.Name)) == namespace && firstSegment(stem(printable(topology.HashTag(other.Name)))) != family
	})
}

// generalize returns prefixes that cover the keys, as well as the keys that the same code is likely to use next. Keys with the same
// first segment are reduced to their common prefix. A key that is alone in its namespace is widened to include its siblings.
func generalize(keys []Key) (prefixes []topology.KeyPrefix) {
	families := map[topology.KeyPrefix][]string{}
	noNamespace := slices.ContainsFunc(keys, func(k Key) bool { return !slices.Contains(k.Name, ':') })
	for _, key := range keys {
		name := stem(printable(topology.HashTag(key.Name)))
		if noNamespace && unpredictable.Match(topology.HashTag(key.Name)) || hasStrayTag(key, keys) {
			name = ""
		}
		family := topology.KeyPrefix{DB: key.DB, Prefix: firstSegment(name)}
		families[family] = append(families[family], name)
	}
	for family, names := range families {
		common, last := slices.Min(names), slices.Max(names)
		if colon := strings.LastIndexByte(common, ':'); common == last && colon >= 0 {
			common = common[:colon+1]
		}
		for !strings.HasPrefix(last, common) {
			common = parent(common)
		}
		prefixes = append(prefixes, topology.KeyPrefix{DB: family.DB, Prefix: max(common, family.Prefix)})
	}
	return minimal(prefixes)
}

// minimal returns the sorted prefixes, without those that another one covers.
func minimal(prefixes []topology.KeyPrefix) []topology.KeyPrefix {
	prefixes = slices.Clone(prefixes) // they may belong to a shared record
	slices.SortFunc(prefixes, func(a, b topology.KeyPrefix) int { return cmp.Or(a.DB-b.DB, cmp.Compare(a.Prefix, b.Prefix)) })
	kept := prefixes[:0]
	for _, p := range prefixes {
		if len(kept) == 0 || !covers(kept[len(kept)-1:], p.DB, p.Prefix) {
			kept = append(kept, p)
		}
	}
	return kept
}

func covers[T string | []byte](prefixes []topology.KeyPrefix, db int, name T) bool {
	for _, p := range prefixes {
		if (p.DB == db || p.DB == anyDB || db == anyDB) && len(name) >= len(p.Prefix) && string(name[:len(p.Prefix)]) == p.Prefix {
			return true
		}
	}
	return false
}

func coversAll(outer, inner []topology.KeyPrefix) bool {
	return !slices.ContainsFunc(inner, func(p topology.KeyPrefix) bool { return !covers(outer, p.DB, p.Prefix) })
}

func coversKeys(prefixes []topology.KeyPrefix, keys []Key) bool {
	return !slices.ContainsFunc(keys, func(k Key) bool {
		tag := topology.HashTag(k.Name)
		return !covers(prefixes, k.DB, tag) && !slices.ContainsFunc(prefixes, func(p topology.KeyPrefix) bool {
			name, exact := strings.CutSuffix(p.Prefix, topology.Exact)
			return exact && p.DB == k.DB && name == string(tag)
		})
	})
}

func overlap(a, b []topology.KeyPrefix) bool {
	return slices.ContainsFunc(a, func(p topology.KeyPrefix) bool { return covers(b, p.DB, p.Prefix) }) ||
		slices.ContainsFunc(b, func(p topology.KeyPrefix) bool { return covers(a, p.DB, p.Prefix) })
}
