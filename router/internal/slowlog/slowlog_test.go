package slowlog

import (
	"slices"
	"strings"
	"testing"

	"codis/router/resp"
)

func TestSlowArgs(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("v", 200)
	for name, c := range map[string]struct {
		args []string
		want []string
	}{
		"whole":         {[]string{"GET", "key"}, []string{"GET", "key"}},
		"empty":         {[]string{"SET", "", ""}, []string{"SET", "", ""}},
		"long value":    {[]string{"SET", "key", long}, []string{"SET", "key", long[:HeadSize-28] + "... (132 more bytes)"}},
		"more behind":   {[]string{"SET", "key", long, "EX", "1"}, []string{"SET", "key", long[:HeadSize-28] + "... (132 more bytes)", "... (2 more arguments)"}},
		"cut at a size": {[]string{"MSET", strings.Repeat("k", 76), "x", "b", "y"}, []string{"MSET", strings.Repeat("k", 76), "... (3 more arguments)"}},
	} {
		frame := resp.AppendCommandStrings(nil, c.args...)
		if got := ParseArgs(frame[:min(len(frame), HeadSize)]); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func FuzzSlowArgs(f *testing.F) {
	f.Add([]byte("*2\r\n$3\r\nGET\r\n$1\r\na\r\n"))
	f.Add([]byte("*-1\r\n$9999999999999999999\r\n"))
	f.Fuzz(func(t *testing.T, head []byte) {
		if size := len(strings.Join(ParseArgs(head), "")); size > 2*len(head)+64 {
			t.Errorf("%d bytes of arguments from %d", size, len(head))
		}
	})
}
