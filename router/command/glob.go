package command

// Glob reports whether text matches a Redis glob pattern: *, ?, [a-z], [^a-z] and backslash escapes. Unlike Redis, it backtracks
// only to the last *, so no pattern takes more than len(pattern) * len(text) steps.
func Glob(pattern, text string) bool { return matches(glob{unchanged}, pattern, text) }

// GlobBytes is like Glob, for a byte slice. It does not allocate.
func GlobBytes(pattern string, text []byte) bool { return matches(glob{unchanged}, pattern, text) }

func unchanged(c byte) byte { return c }

// globFold is a case-insensitive Glob. text must be in lower case.
func globFold(pattern, text string) bool { return matches(glob{lower}, pattern, text) }

// glob is a matcher that applies fold to each pattern byte before comparing it.
type glob struct{ fold func(c byte) byte }

func matches[T string | []byte](g glob, pattern string, text T) bool {
	star, rest := -1, 0 // backtracking positions: the last * in pattern, and its match in text
	p, t := 0, 0
	for t < len(text) {
		if p < len(pattern) && pattern[p] == '*' {
			star, rest = p, t
			p++
			continue
		}
		if next, ok := g.one(pattern, p, text[t]); ok {
			p = next
			t++
			continue
		}
		if star < 0 {
			return false
		}
		rest++
		p, t = star+1, rest
	}
	for p < len(pattern) && pattern[p] == '*' {
		p++
	}
	return p == len(pattern)
}

// one matches a byte against the element at pattern[p], and returns the index after that element.
func (g glob) one(pattern string, p int, c byte) (next int, ok bool) {
	if p == len(pattern) {
		return p, false
	}
	switch pattern[p] {
	case '?':
		return p + 1, true
	case '[':
		return g.class(pattern, p+1, c)
	case '\\':
		if p+1 < len(pattern) {
			p++
		}
	}
	return p + 1, g.fold(pattern[p]) == c
}

// class matches c against the character class whose contents start at p. An unterminated class extends to the end of the pattern.
func (g glob) class(pattern string, p int, c byte) (next int, ok bool) {
	negated := p < len(pattern) && pattern[p] == '^'
	if negated {
		p++
	}
	for ; p < len(pattern) && pattern[p] != ']'; p++ {
		switch {
		case pattern[p] == '\\' && p+1 < len(pattern): // an escaped byte never starts a range
			p++
			ok = ok || g.fold(pattern[p]) == c
		case p+2 < len(pattern) && pattern[p+1] == '-':
			low, high := int8(g.fold(pattern[p])), int8(g.fold(pattern[p+2])) // signed, like the server's char on x86
			ok = ok || min(low, high) <= int8(c) && int8(c) <= max(low, high)
			p += 2
		default:
			ok = ok || g.fold(pattern[p]) == c
		}
	}
	return min(p+1, len(pattern)), ok != negated
}
