package cursor

import (
	"bytes"
	"hash/maphash"

	"codis/router/resp"
)

// keysHeader is the number of bytes reserved for the array header.
const keysHeader = 16

// KeySet builds an array of distinct keys.
type KeySet struct {
	encoded []byte
	// offsets maps a key's hash to its position in encoded. Colliding keys take the next free hash.
	offsets map[uint32]uint32
	seed    maphash.Seed
}

// NewKeySet returns an empty set.
func NewKeySet() *KeySet {
	return &KeySet{encoded: make([]byte, keysHeader), offsets: make(map[uint32]uint32), seed: maphash.MakeSeed()}
}

// Add adds a key unless it is present.
func (k *KeySet) Add(key string) {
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

// Memory estimates the set's memory usage, including the copy that is made when the array grows or is sent.
func (k *KeySet) Memory() int64 { return int64(2*len(k.encoded) + 20*len(k.offsets)) }

// Reply returns the RESP array.
func (k *KeySet) Reply() []byte {
	header := resp.AppendArray(nil, len(k.offsets))
	reply := k.encoded[keysHeader-len(header):]
	copy(reply, header)
	return reply
}

// Size returns the length of the encoded keys.
func (k *KeySet) Size() int { return len(k.encoded) }
