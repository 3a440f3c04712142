package topology

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// The placeholders for the ID in a Pattern.
const (
	// AnyID matches one or more bytes.
	AnyID = "{id}"
	// HexID matches hexadecimal digits and the characters "-.:", of which at least one is a decimal digit.
	HexID = "{hex}"
)

// Pattern finds the ID in a hash tag. Its text has one placeholder for the ID, "*" for any bytes, "?" for one byte, and \xNN for a
// literal byte. Two wildcards of variable length need other text between them. The ID is as long as possible.
type Pattern struct {
	text string
	// chunks are separated by the wildcards of variable length, and the ID follows the chunk at index id.
	chunks []chunk
	id     int
	hex    bool
}

// chunk is a part of a pattern with a fixed length. any lists the positions of "?".
type chunk struct {
	text []byte
	any  []int
}

// QuotePattern returns the part of a Pattern that matches only the given text.
func QuotePattern(text string) string {
	var quoted []byte
	for _, c := range []byte(text) {
		if c < ' ' || c > '~' || strings.IndexByte(`*?\{`, c) >= 0 {
			quoted = fmt.Appendf(quoted, `\x%02x`, c)
		} else {
			quoted = append(quoted, c)
		}
	}
	return string(quoted)
}

// ParsePattern returns nil if the text is not a valid pattern.
func ParsePattern(text string) *Pattern {
	p := &Pattern{text: text, chunks: make([]chunk, 1), id: -1}
	for text != "" {
		last, n := &p.chunks[len(p.chunks)-1], 1
		switch text[0] {
		case '{':
			if p.hex = strings.HasPrefix(text, HexID); p.id >= 0 || !p.hex && !strings.HasPrefix(text, AnyID) {
				return nil
			}
			p.id, n = len(p.chunks)-1, strings.IndexByte(text, '}')+1
			fallthrough
		case '*':
			if len(p.chunks) > 1 && len(last.text) == 0 {
				return nil
			}
			p.chunks = append(p.chunks, chunk{})
		case '\\':
			n = len(`\x00`)
			c, err := strconv.ParseUint(strings.TrimPrefix(text[:min(n, len(text))], `\x`), 16, 8)
			if err != nil || len(text) < n {
				return nil
			}
			last.text = append(last.text, byte(c))
		case '?':
			last.any = append(last.any, len(last.text))
			fallthrough
		default:
			last.text = append(last.text, text[0])
		}
		text = text[n:]
	}
	if p.id < 0 {
		return nil
	}
	return p
}

// Lead returns the text that every matching tag starts with.
func (p *Pattern) Lead() string {
	first := p.chunks[0]
	return string(first.text[:append(slices.Clip(first.any), len(first.text))[0]])
}

// Literal returns all text of the pattern that is not a wildcard.
func (p *Pattern) Literal() (text []byte) {
	for _, c := range p.chunks {
		for i, b := range c.text {
			if !slices.Contains(c.any, i) {
				text = append(text, b)
			}
		}
	}
	return text
}

// Closed reports whether the ID is the only wildcard.
func (p *Pattern) Closed() bool {
	return len(p.chunks) == 2 && p.chunks[0].any == nil && p.chunks[1].any == nil
}

// Expand returns the tag with an ID that a Closed pattern matches.
func (p *Pattern) Expand(id []byte) []byte {
	return slices.Concat(p.chunks[0].text, id, p.chunks[1].text)
}

// Match returns the ID in a tag, or nil if the pattern does not match.
func (p *Pattern) Match(tag []byte) (id []byte) {
	first, last := &p.chunks[0], &p.chunks[len(p.chunks)-1]
	start, end := len(first.text), len(tag)-len(last.text)
	if start >= end || !first.at(tag, 0) || !last.at(tag, end) {
		return nil
	}
	for i := 1; i <= p.id; i++ {
		c := &p.chunks[i]
		for ; start+len(c.text) < end && !c.at(tag, start); start++ {
		}
		if start += len(c.text); start >= end {
			return nil
		}
	}
	for i := len(p.chunks) - 2; i > p.id; i-- {
		c := &p.chunks[i]
		for end -= len(c.text); end > start && !c.at(tag, end); end-- {
		}
		if start >= end {
			return nil
		}
	}
	if id = tag[start:end]; p.hex && (len(bytes.Trim(id, "0123456789abcdefABCDEF-.:")) > 0 || !bytes.ContainsAny(id, "0123456789")) {
		return nil
	}
	return id
}

// at reports whether the chunk matches at a position, where it must fit.
func (c *chunk) at(tag []byte, start int) bool {
	for i, b := range c.text {
		if tag[start+i] != b && !slices.Contains(c.any, i) {
			return false
		}
	}
	return true
}
