package stream

import (
	"fmt"
	"slices"
	"testing"

	"codis/router/resp"
)

// FuzzParse checks that the parser never panics, and that its result does not depend on how the input is split.
func FuzzParse(f *testing.F) {
	for _, commands := range [][][]string{
		{{"SELECT", "3"}, {"SET", "a", "1"}, {"MULTI"}, {"MSET", "a", "1", "b", "2"}, {"EXEC"}},
		{{"SELECT", "0"}, {"COPY", "a", "b", "DB", "5"}, {"MOVE", "a", "1"}, {"XADD", "x", "1-1", "f", "v"}},
		{{"PING"}, {"REPLCONF", "GETACK", "*"}, {"SELECT", "1"}, {"FLUSHALL"}},
		{{"SELECT", "0"}, {"EVAL", "return 1", "2", "a", "b"}, {"module.set", "a"}},
	} {
		var stream []byte
		for _, args := range commands {
			stream = resp.AppendCommandStrings(stream, args...)
		}
		f.Add(stream, uint8(7))
	}
	f.Add([]byte("\n\n*1\r\n$4\r\nPING\r\n"), uint8(1))
	f.Fuzz(func(t *testing.T, stream []byte, piece uint8) {
		whole, done, err := parseIn(stream, len(stream)+1)
		pieces, doneIn, errIn := parseIn(stream, int(piece)+1)
		if !slices.Equal(whole, pieces) || done != doneIn || fmt.Sprint(err) != fmt.Sprint(errIn) {
			t.Errorf("in one piece %q, %d, %v; in pieces of %d %q, %d, %v", whole, done, err, int(piece)+1, pieces, doneIn, errIn)
		}
	})
}

// parseIn parses a stream in pieces of the given size.
func parseIn(stream []byte, size int) (writes []string, done int, err error) {
	p := newParser(func(w Write) { writes = append(writes, fmt.Sprintf("%d %q %s", w.DB, w.Key, w.Command)) })
	for end := 0; end < len(stream) && err == nil; {
		end = min(end+size, len(stream))
		n := 0
		n, err = p.parse(stream[done:end])
		done += n
	}
	return writes, done, err
}
