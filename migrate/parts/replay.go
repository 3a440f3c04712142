package parts

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"codis/migrate/pipeline"
	"codis/migrate/stream"
	"codis/router/command"
	"codis/router/resp"
)

// ErrReplay is returned, wrapped, when a key has state that chunks would drop or copy too late. NewReplay copies it.
var ErrReplay = fmt.Errorf("%w from a snapshot", ErrAgain)

const (
	// MaxSnapshot is the size in bytes up to which a snapshot is preferred to chunks that do not converge. Servers accept
	// payloads of 512 MB by default.
	MaxSnapshot = 256 << 20
	// maxBacklog bounds the commands that wait to be replayed, in bytes.
	maxBacklog = 32 << 20
)

// replay copies a key with one DUMP at a known offset, and then applies the commands that follow that offset. The copy
// has no TTL until Finish, so it cannot expire between two commands.
type replay struct {
	kind     string
	restored bool
	offset   int64 // of the snapshot
	// The Copy's lock guards the backlog.
	backlog []replayed
	bytes   int
}

type replayed struct {
	offset int64
	args   []string
}

// NewReplay is New for a key that is copied by snapshot and replay. DUMP and RESTORE block the servers for the whole key.
func NewReplay(name []byte, kind string) *Copy {
	return &Copy{name: name, kind: kind, value: &replay{kind: kind}}
}

// Chunked reports whether the copy was made by New.
func (c *Copy) Chunked() bool {
	_, replays := c.value.(*replay)
	return !replays
}

// replayFamilies leaves out hashes, whose fields would expire at the target during the replay, and strings.
var replayFamilies = map[string]command.Family{
	"list": command.FamilyList, "set": command.FamilySet, "zset": command.FamilySortedSet, "stream": command.FamilyStream,
}

// Replayable reports whether a write has the same effect on a snapshot of the key: it changes the value in place and
// depends on no other key.
func (c *Copy) Replayable(w stream.Write) bool { return replayable(c.kind, w) }

func replayable(kind string, w stream.Write) bool {
	family, ok := replayFamilies[kind]
	row := command.Lookup(w.Args[0])
	if !ok || row == nil {
		return false
	}
	if row = row.Resolve(w.Args); row == nil || row.Family != family {
		return false
	}
	keys, err := row.AppendKeys(nil, w.Args)
	return err == nil && len(keys) == 1
}

func (r *replay) written(w stream.Write) bool {
	if !replayable(r.kind, w) {
		return false
	}
	args := make([]string, len(w.Args))
	for i, arg := range w.Args {
		args[i] = string(arg)
	}
	commands := [][]string{args}
	if w.Command == "xadd" {
		commands = splitIdempotent(args)
	}
	for _, args := range commands {
		r.backlog = append(r.backlog, replayed{w.Offset, args})
	}
	r.bytes += size(w.Args)
	return r.bytes <= maxBacklog
}

// splitIdempotent turns a replicated XADD with IDMP into commands that a client may send: with an explicit ID, a server
// accepts that option only from its master.
func splitIdempotent(args []string) [][]string {
	for i, at := 2, 0; i+2 < len(args); i++ {
		switch command.OptionName([]byte(args[i])) {
		case "nomkstream", "keepref", "delref", "acked":
		case "maxlen", "minid", "limit":
			if i++; args[i] == "=" || args[i] == "~" {
				i++
			}
		case "idmp":
			at, i = i, i+2
		default:
			if at == 0 {
				return [][]string{args}
			}
			return [][]string{slices.Concat(args[:at], args[at+3:]), {"XIDMPRECORD", args[1], args[at+1], args[at+2], args[i]}}
		}
	}
	return [][]string{args}
}

func (r *replay) round(ctx context.Context, c *Copy, s Servers) (int, error) {
	if !r.restored {
		if err := r.restore(ctx, c, s); err != nil {
			return 0, err
		}
	}
	c.mu.Lock()
	backlog := slices.DeleteFunc(r.backlog, func(w replayed) bool { return w.offset <= r.offset })
	r.backlog, r.bytes = nil, 0
	c.mu.Unlock()
	for some := range slices.Chunk(backlog, atOnce) {
		if err := r.apply(ctx, c, s, some); err != nil {
			return 0, err
		}
	}
	return len(backlog), nil
}

func (r *replay) restore(ctx context.Context, c *Copy, s Servers) error {
	s.From.Add("MULTI")
	s.From.Add("INFO", "replication")
	s.From.AddKey("TYPE", c.name)
	s.From.AddKey("DUMP", c.name)
	s.From.Add("EXEC")
	replies, err := c.answers(ctx, s.From)
	if err != nil {
		return err
	}
	done, err := s.From.Parse("EXEC", replies[4])
	if err != nil || len(done.Array) != 3 {
		return errors.Join(err, resp.ErrProtocol)
	}
	if done.Array[1].Text() != c.kind || done.Array[2].IsNil() {
		return ErrAgain
	}
	r.offset, r.restored = resp.ParseInfo(done.Array[0].Text()).Int("master_repl_offset"), true
	s.To.Begin("RESTORE", 4)
	for _, arg := range [][]byte{c.name, []byte("0"), done.Array[2].Str} {
		s.To.Word(arg)
	}
	return c.put(ctx, s, len(done.Array[2].Str))
}

// apply runs commands at the target. If it has evicted the key or rejects one of them, a new snapshot is needed.
func (r *replay) apply(ctx context.Context, c *Copy, s Servers, commands []replayed) error {
	bytes := 0
	s.To.AddKey("EXISTS", c.name)
	for _, w := range commands {
		s.To.Add(w.args...)
		for _, arg := range w.args {
			bytes += len(arg)
		}
	}
	replies, err := s.To.DoMarked(ctx, s.Mark)
	if err != nil {
		return err
	}
	exists := pipeline.Walker{Rest: replies[0]}
	if n, _ := exists.Integer(); n != 1 || slices.ContainsFunc(replies, resp.IsError) {
		return ErrReplay
	}
	return s.Pace(ctx, int64(bytes))
}

// finish copies what some versions do not replicate of a stream: a group's read counter, and consumers that read nothing.
func (r *replay) finish(ctx context.Context, c *Copy, s Servers) error {
	if c.kind != "stream" {
		return nil
	}
	groups, err := streamInfo(ctx, c, s, "GROUPS")
	if err != nil {
		return err
	}
	for _, g := range groups.Array {
		if err := copyGroup(ctx, c, s, fields(g), "SETID"); err != nil {
			return err
		}
	}
	return nil
}
