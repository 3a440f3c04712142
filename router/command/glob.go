package command

// Glob matches text with a glob pattern of the server's kind: * ? [a-z] [^a-z] and \ before a
// literal. Unlike the server's function it goes back to the last * only, so that no client's
// pattern takes more than len(pattern) * len(text) steps.
func Glob(pattern, text string) bool { return matches(glob{unchanged}, pattern, text) }

// GlobBytes is Glob for an argument of a request. It does not allocate.
func GlobBytes(pattern string, text []byte) bool { return matches(glob{unchanged}, pattern, text) }

func unchanged(c byte) byte { return c }

// globFold is Glob in any case; text is lower case.
func globFold(pattern, text string) bool { return matches(glob{lower}, pattern, text) }

// glob compares the bytes of a pattern after fold.
type glob struct{ fold func(c byte) byte }

func matches[T string | []byte](g glob, pattern string, text T) bool {
	star, rest := -1, 0 // where to try again when the part after the last * fails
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

// one matches one byte of text with the element at pattern[p], and returns the index
// after that element.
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

// class matches c with the class whose '[' is before p. A class without
// its ']' ends with the pattern.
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
