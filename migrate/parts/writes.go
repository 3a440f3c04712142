package parts

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"

	"codis/migrate/fence"
	"codis/migrate/stream"
	"codis/router/command"
)

// write is a replicated command, rewritten so that a client may send it to the target.
type write struct {
	offset int64
	keys   []string
	args   []string
	// lost is the reason why the command cannot be replayed, in which case args is empty.
	lost error
	// joint is true if the command's result depends on all of its keys. pop, if set, is a single-key command with the same effect
	// on the first key.
	joint bool
	pop   string
	// idmp is the IDMP or IDMPAUTO option that was removed from an XADD, whose ID is args[id].
	idmp []string
	id   int
	// trims is true if an XADD or XTRIM has a trimming option, and byGroups if the trimming depends on pending entries.
	trims, byGroups bool
}

func (w write) size() (bytes int) {
	for _, arg := range w.args {
		bytes += len(arg)
	}
	return bytes
}

func (w write) cost() int64 { return commandCost + int64(w.size()+16*len(w.args)) }

// destinations maps each command that overwrites one key and only reads the others to the index of the overwritten key.
var destinations = map[string]int{
	"sunionstore": 0, "sinterstore": 0, "sdiffstore": 0, "zunionstore": 0, "zinterstore": 0, "zdiffstore": 0,
	"zrangestore": 0, "geosearchstore": 0, "pfmerge": 0, "bitop": 0, "copy": 1, "sort": 1, "georadius": 1, "georadiusbymember": 1,
}

// keepsValue reports whether a command only reads the key or changes its TTL, which Finish copies.
func keepsValue(w stream.Write) bool {
	switch w.Command {
	case "expire", "pexpire", "expireat", "pexpireat", "persist":
		return true
	}
	at, ok := destinations[w.Command]
	if !ok || at >= len(w.Keys) {
		return false
	}
	written := w.Keys[at:]
	if at == 0 {
		written = written[:1]
	}
	return !slices.ContainsFunc(written, func(key []byte) bool { return bytes.Equal(key, w.Key) })
}

// replaces reports whether a command discards the key's value, so that a new copy costs no more than a replay. Scripts count,
// too: old servers replicate them verbatim, and they may read any key.
func replaces(w stream.Write) bool {
	switch w.Command {
	case "del", "unlink", "getdel", "delex", "delifeq", "rename", "renamenx", "move", "restore", "restore-asking",
		"set", "setex", "psetex", "setnx", "getset", "mset", "msetnx", "msetex", "eval", "evalsha":
		return true
	}
	_, ok := destinations[w.Command]
	return ok
}

// fieldTTLs are the commands that can give a hash field a TTL.
var fieldTTLs = []string{"hexpire", "hpexpire", "hexpireat", "hpexpireat", "hgetex", "hsetex"}

// translate returns the effect of a command on a replayed key.
func translate(w stream.Write, k *replayed) write {
	next := write{offset: w.Offset, keys: []string{k.Name}}
	switch {
	case k.group != 0 && (w.Command == "del" || w.Command == "unlink"): // keep replaying the key, because linked keys depend on it
		next.args = []string{"UNLINK", k.Name}
	case replaces(w), k.Kind != "stream" && (w.Command == "xadd" || w.Command == "xgroup|create"):
		next.lost = ErrAgain
	case slices.Contains(fieldTTLs, w.Command):
		next.lost = ErrChunks
	case w.Command == "smove" && string(w.Args[2]) == k.Name: // SMOVE is replicated only if it moved the member
		next.args = []string{"SADD", k.Name, string(w.Args[3])}
	case w.Command == "smove":
		next.args = []string{"SREM", k.Name, string(w.Args[3])}
	default:
		return verbatim(w)
	}
	return next
}

// verbatim converts a command to a write with the same effect.
func verbatim(w stream.Write) write {
	next := write{offset: w.Offset, keys: texts(w.Keys), args: texts(w.Args), joint: len(w.Keys) > 1}
	switch w.Command {
	case "rpoplpush", "lmove":
		if next.pop = "RPOP"; w.Command == "lmove" && command.OptionIs(w.Args[3], "left") {
			next.pop = "LPOP"
		}
	case "xadd", "xtrim":
		next.streamOptions()
	}
	return next
}

func texts(args [][]byte) []string {
	all := make([]string, len(args))
	for i, arg := range args {
		all[i] = string(arg)
	}
	return all
}

// streamOptions removes the replicated XADD and XTRIM options that a server accepts only from its master.
func (w *write) streamOptions() {
	for w.id = 2; w.id < len(w.args); {
		rest, drop := w.args[w.id:], 0
		switch command.OptionName([]byte(rest[0])) {
		case "nomkstream":
			w.id++
		case "delref", "acked":
			w.id, w.byGroups = w.id+1, true
		case "maxlen", "minid":
			if w.id, w.trims = w.id+2, true; rest[1] == "=" || rest[1] == "~" {
				w.id++
			}
		case "keepref":
			drop = 1
		case "limit":
			drop = 2
		case "idmpauto":
			drop, w.idmp = 2, slices.Clone(rest[1:2])
		case "idmp":
			drop, w.idmp = 3, slices.Clone(rest[1:3])
		default:
			return
		}
		w.args = slices.Delete(w.args, w.id, w.id+drop)
	}
}

// recordIdempotent adds an XIDMPRECORD after each idempotent XADD. The ID that IDMPAUTO derives from the fields is neither
// replicated nor documented. To obtain it, the entry is added to a temporary stream on the target, and the ID is read from that
// stream's DUMP payload, after the producer's name.
func recordIdempotent(ctx context.Context, s Servers, batch []write) ([]write, error) {
	const scratch, producer, idBytes = fence.Prefix + "idmp", "codis-producer", 16
	for _, w := range batch {
		if len(w.idmp) == 1 {
			s.To.Add(append([]string{"XADD", scratch, "IDMPAUTO", producer, "*"}, w.args[w.id+1:]...)...)
			s.To.Add("DUMP", scratch)
			s.To.Add("DEL", scratch)
		}
	}
	replies, err := s.write(ctx)
	if err != nil {
		return batch, err
	}
	all := make([]write, 0, len(batch))
	for _, w := range batch {
		if len(w.idmp) == 1 {
			pieces := strings.Split(string(replies[1]), producer+"\x01\x10") // one ID of 16 bytes
			last := pieces[len(pieces)-1]
			if len(pieces) < 2 || len(last) < idBytes {
				return batch, fmt.Errorf("%w: unknown encoding of IDMPAUTO state", ErrRejected)
			}
			w.idmp, replies = append(w.idmp, last[:idBytes]), replies[3:]
		}
		if all = append(all, w); w.idmp != nil {
			all = append(all, write{keys: w.keys, args: []string{"XIDMPRECORD", w.args[1], w.idmp[0], w.idmp[1], w.args[w.id]}})
		}
	}
	return all, nil
}
