// Package textfile decodes text files in the encodings and line endings that common editors produce. It is used for config files,
// secrets and imports.
package textfile

import (
	"bytes"
	"errors"
	"io"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// ErrNotText is returned for input that is not UTF-8 and has no byte order mark.
var ErrNotText = errors.New("unsupported text encoding: save it as UTF-8")

// Decode converts text to UTF-8 with LF line endings. A byte order mark selects UTF-8 or UTF-16, and is removed.
func Decode(data []byte) (string, error) {
	text, _, err := transform.Bytes(unicode.BOMOverride(encoding.UTF8Validator), data)
	if err != nil || bytes.IndexByte(text, 0) >= 0 { // zero bytes suggest UTF-16 without a byte order mark
		return "", ErrNotText
	}
	text = bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n"))
	return string(bytes.ReplaceAll(text, []byte("\r"), []byte("\n"))), nil
}

// NewReader is a streaming variant of Decode. It does not convert line endings, and passes input without a byte order mark through
// unchanged.
func NewReader(in io.Reader) io.Reader {
	return transform.NewReader(in, unicode.BOMOverride(transform.Nop))
}
