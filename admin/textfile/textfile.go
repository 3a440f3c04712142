// Package textfile reads text as people and their editors save it. Config files, secrets and
// imports come through here.
package textfile

import (
	"bytes"
	"errors"
	"io"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// ErrNotText is returned for bytes that are no UTF-8 and say nothing of what they are.
var ErrNotText = errors.New("unsupported text encoding: save it as UTF-8")

// Decode returns the text in UTF-8, with lines that end in a line feed alone. A byte order
// mark says what the bytes are, UTF-8 or UTF-16, and is no part of the text.
func Decode(data []byte) (string, error) {
	text, _, err := transform.Bytes(unicode.BOMOverride(encoding.UTF8Validator), data)
	if err != nil || bytes.IndexByte(text, 0) >= 0 { // UTF-16 without its mark is half zeros
		return "", ErrNotText
	}
	text = bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n"))
	return string(bytes.ReplaceAll(text, []byte("\r"), []byte("\n"))), nil
}

// NewReader is Decode for a text that may be too long to be held. It leaves the ends of lines as they are, and bytes without a
// byte order mark.
func NewReader(in io.Reader) io.Reader {
	return transform.NewReader(in, unicode.BOMOverride(transform.Nop))
}
