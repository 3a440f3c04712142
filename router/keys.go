package router

import (
	"bytes"
	"context"
	"hash/maphash"

	"codis/router/command"
	"codis/router/resp"
)

const (
	maxKeysBytes = 64 << 20
	// keysHeader is the room for the reply's array header.
	keysHeader = 16
)

// allKeys answers KEYS with a complete SCAN, so that no server blocks (COMMANDS S10). It leaves a quarter of the memory
// budget to other clients, because it can't be evicted.
func (s *session) allKeys(cmd *command.Command, args [][]byte) {
	r, db, pattern := s.l.r, s.db, string(args[1])
	s.inBackground(cmd, func(ctx context.Context) []byte {
		keys := newKeySet()
		reserved, refusal := int64(0), ""
		defer func() { r.budget.used.Add(-reserved) }()
		err := r.walkKeys(ctx, walkOptions{db: db, pattern: pattern}, func(key string) bool {
			keys.add(key)
			switch more := keys.memory() - reserved; {
			case len(keys.encoded) > maxKeysBytes:
				refusal = "-ERR the reply to KEYS exceeds 64 MB, use SCAN\r\n"
			case more < fairShare:
			case r.budget.reserve(more, r.MemoryBudget()/4*3):
				reserved += more
			default:
				refusal = "-OOM KEYS needs more memory than the proxy has left (node-memory-limit), use SCAN\r\n"
			}
			return refusal == ""
		})
		switch {
		case err != nil:
			return resp.AppendError(nil, "ERR KEYS: "+err.Error())
		case refusal != "":
			return []byte(refusal)
		}
		return keys.reply()
	})
}

// keySet builds an array of distinct keys.
type keySet struct {
	encoded []byte
	// offsets maps a key's hash to its position in encoded. Colliding keys take the next free hash.
	offsets map[uint32]uint32
	seed    maphash.Seed
}

func newKeySet() *keySet {
	return &keySet{encoded: make([]byte, keysHeader), offsets: make(map[uint32]uint32), seed: maphash.MakeSeed()}
}

func (k *keySet) add(key string) {
	start := len(k.encoded)
	k.encoded = resp.AppendBulkString(k.encoded, key)
	for hash := uint32(maphash.String(k.seed, key)); ; hash++ {
		at, taken := k.offsets[hash]
		if !taken {
			k.offsets[hash] = uint32(start)
			return
		}
		if bytes.HasPrefix(k.encoded[at:], k.encoded[start:]) {
			k.encoded = k.encoded[:start]
			return
		}
	}
}

// memory includes the copy that is made when the array grows or is sent.
func (k *keySet) memory() int64 { return int64(2*len(k.encoded) + 20*len(k.offsets)) }

func (k *keySet) reply() []byte {
	header := resp.AppendArray(nil, len(k.offsets))
	reply := k.encoded[keysHeader-len(header):]
	copy(reply, header)
	return reply
}
