package pipeline

import (
	"bytes"
	"fmt"

	"codis/router/resp"
)

// Walker reads the bytes of a whole reply piece by piece. A word is a string as it came, with
// its length and both line ends, so that it can go into a request as it is.
type Walker struct{ Rest []byte }

// Array reads the head of an array of n elements.
func (w *Walker) Array() (n int, err error) {
	n, head, ok := resp.ArrayLen(w.Rest)
	if !ok || n < 0 {
		return 0, w.Wrong("an array")
	}
	w.Rest = w.Rest[head:]
	return n, nil
}

// Word reads a string. It returns nil for a null.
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
	word := w.Rest[:end:end]
	w.Rest = w.Rest[end:]
	return word, nil
}

// Text reads a string and returns only its bytes, nil for a null.
func (w *Walker) Text() ([]byte, error) {
	word, err := w.Word()
	return Text(word), err
}

// Integer reads a number.
func (w *Walker) Integer() (int64, error) {
	end := bytes.IndexByte(w.Rest, '\n') + 1
	n, ok := resp.Int(w.Rest[:end])
	if !ok {
		return 0, w.Wrong("a number")
	}
	w.Rest = w.Rest[end:]
	return n, nil
}

// Wrong returns the error for a reply that is an error, or not what was asked for.
func (w *Walker) Wrong(want string) error {
	if resp.IsError(w.Rest) {
		if r, _, err := resp.ParseReply(w.Rest); err == nil && r.Err() != nil {
			return r.Err()
		}
	}
	return fmt.Errorf("%w: got %.40q, expected %s", resp.ErrProtocol, w.Rest, want)
}

// Text returns the bytes of a word, nil for nil.
func Text(word []byte) []byte {
	if word == nil {
		return nil
	}
	return word[bytes.IndexByte(word, '\n')+1 : len(word)-2]
}

// IsNull says whether a reply begins with a null, of RESP2 or RESP3.
func IsNull(reply []byte) bool {
	return len(reply) > 0 && (reply[0] == '_' || len(reply) > 1 && (reply[0] == '$' || reply[0] == '*') && reply[1] == '-')
}

// Page reads the reply to a SCAN: the next cursor and the words.
func Page(reply []byte) (cursor string, words [][]byte, err error) {
	w := Walker{reply}
	if n, err := w.Array(); err != nil || n != 2 {
		return "", nil, w.Wrong("a cursor and elements")
	}
	text, err := w.Text()
	if err != nil {
		return "", nil, err
	}
	n, err := w.Array()
	words = make([][]byte, n)
	for i := range words {
		if words[i], err = w.Word(); err != nil {
			break
		}
	}
	return string(text), words, err
}
