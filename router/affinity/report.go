package affinity

import (
	"strings"
	"unicode"
	"unicode/utf8"
)

// Prefixes returns, for each key of a sample, the prefix under which a report lists it, such as "session:". That is the longest prefix
// that contains no ID and is shared by at least three keys and 1% of the sample, or else the key's first word. It is empty for a key that
// starts with an ID.
func Prefixes(sample []string) []string {
	prefixes, counts := make([]string, len(sample)), map[string]int{}
	for i, key := range sample {
		prefixes[i] = NarrowestPrefix(key)
		for p := prefixes[i]; p != ""; p = parent(p) {
			counts[p]++
		}
	}
	for i, p := range prefixes {
		for counts[p] < max(3, len(sample)/100) && WiderPrefix(p) != "" {
			p = parent(p)
		}
		prefixes[i] = p
	}
	return prefixes
}

// WiderPrefix returns the next shorter prefix that a report may list, or "" if prefix is a key's first word.
func WiderPrefix(prefix string) string {
	if p := parent(prefix); strings.ContainsFunc(p, unicode.IsLetter) {
		return p
	}
	return ""
}

// NarrowestPrefix truncates a key before its first ID, or else before its last segment.
func NarrowestPrefix(key string) string {
	key = key[:min(len(key), maxPrefixBytes)]
	if end := strings.IndexFunc(key, func(r rune) bool { return r == utf8.RuneError || !unicode.IsPrint(r) }); end >= 0 {
		key = key[:end]
	}
	version := 0 // the length of a leading version, such as Django's ":1:"
	at := strings.IndexFunc(key, unicode.IsLetter)
	hasShortLeadIn := at > 0 && at <= len(":10:")
	if hasShortLeadIn && isDelimiter(rune(key[0])) && isDelimiter(rune(key[at-1])) {
		version = at
	}
	if p := key[:version+len(stem(key[version:]))]; p != key || parent(p) == "" {
		return p
	}
	return parent(key)
}
