package mover

import (
	"cmp"
	"context"
	"slices"

	"codis/migrate/parts"
	"codis/migrate/pipeline"
)

// key is a RESP-encoded key name and its size in bytes, which is 0 if the key no longer exists.
type key struct {
	name []byte
	size int64
	long bool // the value is a long string
}

// MEMORY USAGE extrapolates from a sample of 100 elements, so it is exact for keys with no more than that. An element takes about
// 50 bytes, so any larger key reports more than exactBelow. Only those keys need to be measured again.
var (
	sample100  = []byte("$7\r\nSAMPLES\r\n$3\r\n100\r\n")
	sampleAll  = []byte("$7\r\nSAMPLES\r\n$1\r\n0\r\n")
	usage      = []byte("$5\r\nUSAGE\r\n")
	exactBelow = int64(4096)
)

func queueSize(c *pipeline.Conn, name, samples []byte) {
	c.Begin("MEMORY", 5)
	c.Raw(usage)
	c.Raw(name)
	c.Raw(samples)
}

func queueSizes(c *pipeline.Conn, names [][]byte) {
	for _, name := range names {
		queueSize(c, name, sample100)
	}
}

// sized pairs key names with the replies to queueSizes.
func sized(names, replies [][]byte) []key {
	keys := make([]key, len(names))
	for i, name := range names {
		keys[i] = key{name: name, size: size(replies[i])}
	}
	return keys
}

// size parses a MEMORY USAGE reply. It returns unknownSize if the command failed.
func size(reply []byte) int64 {
	if pipeline.IsNull(reply) {
		return 0
	}
	if n, ok := integer(reply); ok {
		return max(n, 1)
	}
	return unknownSize
}

const unknownSize = 1 << 40

func integer(reply []byte) (int64, bool) {
	w := pipeline.Walker{Rest: reply}
	n, err := w.Integer()
	return n, err == nil
}

// candidate is a key that may be big.
type candidate struct {
	*key
	kind     string // reply to TYPE
	elements int64  // for a string, its length in bytes
}

// trackBig measures the keys that may be big, hands the big ones over to roundBig, and returns the rest.
func (m *Mover) trackBig(ctx context.Context, p page, keys []key) ([]key, error) {
	limits := m.cfg.Limits().Big
	floor := min(exactBelow, limits.Bytes, limits.Elements) // the size in bytes is an upper bound on the element count
	c := m.read
	var all []*candidate
	for i := range keys {
		if k := &keys[i]; k.size > floor || p.again && m.dirty.historyOf(p.db, pipeline.Text(k.name)).group != 0 {
			all = append(all, &candidate{key: k})
			c.Begin("TYPE", 2)
			c.Raw(k.name)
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
		c.Raw(s.name)
	}
	if replies, err = c.Do(ctx); err != nil {
		return nil, err
	}
	var few []*candidate
	for i, s := range all {
		s.elements, _ = integer(replies[i]) // on error, the key has been modified and will be copied again
		switch {
		case s.kind == "string":
			s.size, s.long = s.elements, !m.restores
		case s.elements <= limits.Elements && s.size <= limits.Bytes && parts.Length(s.kind) != "":
			few = append(few, s)
			queueSize(c, s.name, sampleAll)
		}
	}
	if replies, err = c.Do(ctx); err != nil {
		return nil, err
	}
	for i, s := range few {
		s.size = size(replies[i])
	}
	for _, s := range all {
		k := parts.Key{Name: string(pipeline.Text(s.name)), Kind: s.kind, Size: s.size}
		if s.size == unknownSize {
			k.Size = 64 * s.elements
		}
		if m.track(p.db, k, s.size > limits.Bytes && s.size != unknownSize || s.kind != "string" && s.elements > limits.Elements, p.again) {
			if !p.again {
				m.cfg.Copied(1, 0)
			}
			s.name = nil
		}
	}
	return slices.DeleteFunc(keys, func(k key) bool { return k.name == nil }), nil
}
