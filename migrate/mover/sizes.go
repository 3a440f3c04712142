package mover

import (
	"context"
	"slices"

	"codis/migrate/parts"
	"codis/migrate/pipeline"
)

// key is a key, as a word of a request, and its size in bytes; 0 if it is gone.
type key struct {
	word []byte
	size int64
	long bool // it is a long string
}

// A server looks at some elements to tell how much memory a key takes. So the answer is exact
// for a key of no more elements, and above certain where there are more: each takes some 50
// bytes. Only keys of more than certain bytes need a closer look.
var (
	ofSome  = []byte("$7\r\nSAMPLES\r\n$3\r\n100\r\n")
	ofAll   = []byte("$7\r\nSAMPLES\r\n$1\r\n0\r\n")
	usage   = []byte("$5\r\nUSAGE\r\n")
	certain = int64(4096)
)

func askSize(c *pipeline.Conn, word, samples []byte) {
	c.Begin("MEMORY", 5)
	c.Raw(usage)
	c.Raw(word)
	c.Raw(samples)
}

func askSizes(c *pipeline.Conn, words [][]byte) {
	for _, word := range words {
		askSize(c, word, ofSome)
	}
}

// sized adds the answers to askSizes.
func sized(words, replies [][]byte) []key {
	keys := make([]key, len(words))
	for i, word := range words {
		keys[i] = key{word: word, size: size(replies[i])}
	}
	return keys
}

// size reads the answer to MEMORY USAGE. It is unsure where the server does not tell.
func size(reply []byte) int64 {
	if pipeline.IsNull(reply) {
		return 0
	}
	if n, ok := integer(reply); ok {
		return max(n, 1)
	}
	return unsure
}

const unsure = 1 << 40

func integer(reply []byte) (int64, bool) {
	w := pipeline.Walker{Rest: reply}
	n, err := w.Integer()
	return n, err == nil
}

// suspect is a key that may be big.
type suspect struct {
	*key
	kind     string // what TYPE says
	elements int64  // of a string, its bytes
}

// hotBytes is the size from which a collection that is written during the migration counts as big. Copying it whole after
// every write would leave all of it for the cutover.
// maxHot bounds their number, since each big key costs the cutover a few round trips.
const (
	hotBytes = 1 << 20
	maxHot   = 100
)

// closer finds out how large keys are, and leaves the big ones to roundBig. It returns the others.
func (m *Mover) closer(ctx context.Context, p page, keys []key) ([]key, error) {
	limits := m.cfg.Limits().Big
	floor := min(certain, limits.Bytes, limits.Elements) // an element takes more than a byte
	c := m.read
	var all []*suspect
	for i := range keys {
		if k := &keys[i]; k.size > floor {
			all = append(all, &suspect{key: k})
			c.Begin("TYPE", 2)
			c.Raw(k.word)
		}
	}
	if len(all) == 0 {
		return keys, nil
	}
	replies, err := c.Do(ctx)
	if err != nil {
		return nil, err
	}
	for i, s := range all {
		s.kind = string(replies[i][1 : len(replies[i])-2])
	}
	// A type of a module has no elements, and can't be copied in parts.
	all = slices.DeleteFunc(all, func(s *suspect) bool { return parts.Length(s.kind) == "" })
	for _, s := range all {
		c.Begin(parts.Length(s.kind), 2)
		c.Raw(s.word)
	}
	if replies, err = c.Do(ctx); err != nil {
		return nil, err
	}
	var few []*suspect
	for i, s := range all {
		s.elements, _ = integer(replies[i]) // an error: it has been written since, and comes again
		switch {
		case s.kind == "string":
			s.size, s.long = s.elements, !m.restores
		case s.elements <= limits.Elements:
			few = append(few, s)
			askSize(c, s.word, ofAll)
		}
	}
	if replies, err = c.Do(ctx); err != nil {
		return nil, err
	}
	for i, s := range few {
		s.size = size(replies[i])
	}
	for _, s := range all {
		hot := p.again && !m.held && s.kind != "string" && s.size > hotBytes && s.size != unsure &&
			(s.kind != "stream" || m.target.AtLeast(6, 2)) && len(m.dirty.bigs()) < maxHot
		if hot || s.size > limits.Bytes && s.size != unsure || s.kind != "string" && s.elements > limits.Elements {
			m.dirty.isBig(place{p.db, string(pipeline.Text(s.word))}, s.kind, s.size)
			s.word = nil
		}
	}
	return slices.DeleteFunc(keys, func(k key) bool { return k.word == nil }), nil
}
