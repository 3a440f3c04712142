package mover

import (
	"cmp"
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

// closer finds out how large keys are, and leaves the big ones to roundBig. It returns the others.
func (m *Mover) closer(ctx context.Context, p page, keys []key) ([]key, error) {
	limits := m.cfg.Limits().Big
	floor := min(certain, limits.Bytes, limits.Elements) // an element takes more than a byte
	c := m.read
	var all []*suspect
	for i := range keys {
		if k := &keys[i]; k.size > floor || p.again && m.dirty.historyOf(p.db, pipeline.Text(k.word)).group != 0 {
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
	for _, s := range all {
		c.Begin(cmp.Or(parts.Length(s.kind), "EXISTS"), 2)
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
		case s.elements <= limits.Elements && s.size <= limits.Bytes && parts.Length(s.kind) != "":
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
		k := parts.Key{Name: string(pipeline.Text(s.word)), Kind: s.kind, Size: s.size}
		if s.size == unsure {
			k.Size = 64 * s.elements
		}
		if m.track(p.db, k, s.size > limits.Bytes && s.size != unsure || s.kind != "string" && s.elements > limits.Elements, p.again) {
			if !p.again {
				m.cfg.Copied(1, 0)
			}
			s.word = nil
		}
	}
	return slices.DeleteFunc(keys, func(k key) bool { return k.word == nil }), nil
}
