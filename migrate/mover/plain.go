package mover

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"

	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/router/resp"
)

// plainTypes maps each core type to the command that reads a whole value and the command that adds elements.
var plainTypes = map[string]struct {
	read []string // "" is a placeholder for the key
	add  string
}{
	"string": {read: []string{"GET", ""}},
	"list":   {[]string{"LRANGE", "", "0", "-1"}, "RPUSH"},
	"set":    {[]string{"SMEMBERS", ""}, "SADD"},
	"hash":   {[]string{"HGETALL", ""}, "HSET"},
	"zset":   {[]string{"ZRANGE", "", "0", "-1", "WITHSCORES"}, "ZADD"},
	"stream": {read: []string{"XINFO", "STREAM", "", "FULL", "COUNT", "0"}},
	"none":   {read: []string{"GET", ""}},
}

// plainArgs is the number of arguments per command that adds elements. It is even, and small enough for a Lua call.
const plainArgs = 1000

// plain reads keys without DUMP, in at most three round trips. A key that changes in between is dirty and is copied again.
func (t *Transfer) plain(ctx context.Context, keys []key, volatile bool) ([]item, error) {
	kinds, err := t.types(ctx, keys)
	if err != nil {
		return nil, err
	}
	items := make([]item, len(keys))
	for i, k := range keys {
		items[i] = item{name: k.name, expiry: noExpiry}
		if _, core := plainTypes[kinds[i]]; !core {
			items[i].unfit, kinds[i] = t.format.needsDump("its type "+kinds[i]), "none"
		}
		read := plainTypes[kinds[i]].read
		t.read.Begin(read[0], len(read))
		for _, arg := range read[1:] {
			if arg == "" {
				t.read.Raw(k.name)
			} else {
				t.read.Word([]byte(arg))
			}
		}
	}
	if volatile {
		t.queueExpiries(items)
	}
	replies, err := t.read.Do(ctx)
	if err != nil {
		return nil, err
	}
	var hashes []hashPart
	for i, kind := range kinds {
		it, w := &items[i], pipeline.Walker{Rest: replies[i]}
		switch {
		case bytes.HasPrefix(w.Rest, []byte("-WRONGTYPE")), bytes.HasPrefix(w.Rest, []byte("-ERR no such key")): // changed since TYPE
		case kind == "string", kind == "none":
			it.string = true
			it.value, err = w.Word()
		case kind == "stream":
			var info resp.Reply
			if info, err = t.read.Parse("XINFO", w.Rest); err == nil {
				it.unfit = t.format.buildStream(it, redis.Fields(info))
			}
		default:
			var elements [][]byte
			elements, err = elementsOf(w, kind == "zset")
			for some := range slices.Chunk(elements, plainArgs) {
				it.addEncoded(plainTypes[kind].add, some...)
				if kind == "hash" && t.format.fieldTTLs {
					hashes = append(hashes, hashPart{it, some})
				}
			}
		}
		if err != nil {
			return nil, fmt.Errorf("%s: read %s: %w", t.read.Addr(), quoteKey(it.name), err)
		}
	}
	if err := t.fieldTTLs(ctx, hashes); err != nil || !volatile {
		return items, err
	}
	return items, t.parseExpiries(items, replies[len(items):])
}

// types returns the reply to TYPE for each key.
func (t *Transfer) types(ctx context.Context, keys []key) ([]string, error) {
	for _, k := range keys {
		t.read.Begin("TYPE", 2)
		t.read.Raw(k.name)
	}
	replies, err := t.read.Do(ctx)
	kinds := make([]string, len(replies))
	for i, reply := range replies {
		r, err := t.read.Parse("TYPE", reply)
		if err != nil {
			return nil, err
		}
		kinds[i] = r.Text()
	}
	return kinds, err
}

// elementsOf reads an array of bulk strings. swap reverses each pair, because ZADD takes the score first.
func elementsOf(w pipeline.Walker, swap bool) ([][]byte, error) {
	n, err := w.Array()
	elements := make([][]byte, n)
	for i := 0; i < n && err == nil; i++ {
		if elements[i], err = w.Word(); swap && i%2 == 1 {
			elements[i-1], elements[i] = elements[i], elements[i-1]
		}
	}
	return elements, err
}

// addEncoded appends a command on the item's key. The remaining arguments must already be RESP-encoded.
func (it *item) addEncoded(command string, args ...[]byte) {
	it.value = append(resp.AppendBulkString(resp.AppendArray(it.value, 2+len(args)), command), it.name...)
	for _, w := range args {
		it.value = append(it.value, w...)
	}
	it.commands++
}

// add appends a command to the item's value.
func (it *item) add(args ...string) {
	it.value = resp.AppendCommandStrings(it.value, args...)
	it.commands++
}

// hashPart holds a subset of a hash's fields and values, alternating.
type hashPart struct {
	*item
	pairs [][]byte
}

// fieldTTLs appends the commands that set the TTLs of hash fields.
func (t *Transfer) fieldTTLs(ctx context.Context, hashes []hashPart) error {
	if len(hashes) == 0 {
		return nil
	}
	for _, h := range hashes {
		t.read.Begin("HPEXPIRETIME", 4+len(h.pairs)/2)
		t.read.Raw(h.name)
		t.read.Word([]byte("FIELDS"))
		t.read.Word([]byte(strconv.Itoa(len(h.pairs) / 2)))
		for pair := range slices.Chunk(h.pairs, 2) {
			t.read.Raw(pair[0])
		}
	}
	replies, err := t.read.Do(ctx)
	for i, reply := range replies {
		r, err := t.read.Parse("HPEXPIRETIME", reply)
		if e := refusal(r); err != nil && (e == nil || e.Code != "WRONGTYPE" && !e.UnknownCommand()) { // a cluster may mix versions
			return err
		}
		for j, at := range r.Array {
			if h := hashes[i]; at.Int == keyMissing {
				h.addEncoded("HDEL", h.pairs[2*j])
			} else if at.Int != noExpiry {
				h.addEncoded("HPEXPIREAT", bulk(at.Text()), bulk("FIELDS"), bulk("1"), h.pairs[2*j])
			}
		}
	}
	return err
}
