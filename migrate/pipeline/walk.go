package pipeline

import (
	"bytes"
	"fmt"

	"codis/router/resp"
)

// Walker reads a complete RESP reply element by element. It can return bulk strings with their framing intact, so that they can be
// copied into a request unchanged.
type Walker struct{ Rest []byte }

// Array reads an array header and returns its length.
func (w *Walker) Array() (n int, err error) {
	n, head, ok := resp.ArrayLen(w.Rest)
	if !ok || n < 0 {
		return 0, w.Wrong("an array")
	}
	w.Rest = w.Rest[head:]
	return n, nil
}

// Word reads a bulk string and returns it with its RESP framing, ready for use as an argument. It returns nil for a null.
func (w *Walker) Word() ([]byte, error) {
	if IsNull(w.Rest) {
		w.Rest = w.Rest[bytes.IndexByte(w.Rest, '\n')+1:]
		return nil, nil
	}
	n, at := 0, 1
	for ; at < len(w.Rest) && at < 12 && w.Rest[at]-'0' <= 9; at++ {
		n = 10*n + int(w.Rest[at]-'0')
	}
	end := at + 2 + n + 2
	if at == 1 || end > len(w.Rest) || w.Rest[0] != '$' || w.Rest[at] != '\r' || w.Rest[end-1] != '\n' {
		return nil, w.Wrong("a string")
	}
	bulk := w.Rest[:end:end]
	w.Rest = w.Rest[end:]
	return bulk, nil
}

// Text reads a bulk string and returns its content, or nil for a null.
func (w *Walker) Text() ([]byte, error) {
	bulk, err := w.Word()
	return Text(bulk), err
}

// Integer reads an integer reply.
func (w *Walker) Integer() (int64, error) {
	end := bytes.IndexByte(w.Rest, '\n') + 1
	n, ok := resp.Int(w.Rest[:end])
	if !ok {
		return 0, w.Wrong("a number")
	}
	w.Rest = w.Rest[end:]
	return n, nil
}

// Wrong returns the error for an unexpected element: the server's error if it is an error reply, and a protocol error otherwise.
func (w *Walker) Wrong(want string) error {
	if resp.IsError(w.Rest) {
		if r, _, err := resp.ParseReply(w.Rest); err == nil && r.Err() != nil {
			return r.Err()
		}
	}
	return fmt.Errorf("%w: got %.40q, expected %s", resp.ErrProtocol, w.Rest, want)
}

// Text strips the RESP framing from a bulk string. It returns nil for nil.
func Text(bulk []byte) []byte {
	if bulk == nil {
		return nil
	}
	return bulk[bytes.IndexByte(bulk, '\n')+1 : len(bulk)-2]
}

// IsNull reports whether a reply starts with a RESP2 or RESP3 null.
func IsNull(reply []byte) bool {
	return len(reply) > 0 && (reply[0] == '_' || len(reply) > 1 && (reply[0] == '$' || reply[0] == '*') && reply[1] == '-')
}

// Page parses a SCAN reply into the next cursor and the RESP-encoded elements.
func Page(reply []byte) (cursor string, bulks [][]byte, err error) {
	w := Walker{reply}
	if n, err := w.Array(); err != nil || n != 2 {
		return "", nil, w.Wrong("a cursor and elements")
	}
	text, err := w.Text()
	if err != nil {
		return "", nil, err
	}
	n, err := w.Array()
	bulks = make([][]byte, n)
	for i := range bulks {
		if bulks[i], err = w.Word(); err != nil {
			break
		}
	}
	return string(text), bulks, err
}
