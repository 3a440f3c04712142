package textfile

import (
	"errors"
	"testing"
)

func TestDecode(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		data, want string
		err        error
	}{
		"clean":              {"a ä\nb\n", "a ä\nb\n", nil},
		"empty":              {"", "", nil},
		"BOM":                {"\xef\xbb\xbfa\n", "a\n", nil},
		"CRLF":               {"a\r\nb\r\n", "a\nb\n", nil},
		"CR":                 {"a\rb\r", "a\nb\n", nil},
		"UTF-16LE":           {"\xff\xfea\x00\xe4\x00\r\x00\n\x00", "aä\n", nil},
		"UTF-16BE":           {"\xfe\xff\x00a\x00\n", "a\n", nil},
		"UTF-16 without BOM": {"a\x00\n\x00", "", ErrNotText},
		"a code page":        {"\xe4\n", "", ErrNotText},
		"truncated UTF-16":   {"\xff\xfea\x00b", "a\ufffd", nil},
	} {
		if got, err := Decode([]byte(tt.data)); got != tt.want || !errors.Is(err, tt.err) {
			t.Errorf("%s: got %q, %v", name, got, err)
		}
	}
}
