package resp

import (
	"strings"
	"testing"
)

// TestReplySkipper checks that the end of every kind of reply is found, for any fragment size.
func TestReplySkipper(t *testing.T) {
	const next = "+next\r\n"
	for _, reply := range []string{
		"+" + strings.Repeat("x", 100) + "\r\n", "-ERR no\r\n", ":-12\r\n", "$-1\r\n", "*-1\r\n", "*0\r\n", "$0\r\n\r\n", "_\r\n",
		"$6\r\n\r\n*1\r\n\r\n", "*3\r\n*2\r\n$1\r\na\r\n*0\r\n,1.5\r\n=5\r\ntxt:a\r\n",
		"|1\r\n+k\r\n#t\r\n%1\r\n(1\r\n~1\r\n!1\r\ne\r\n", ">2\r\n$1\r\na\r\n:1\r\n",
	} {
		for size := 1; size <= len(reply+next); size++ {
			var s ReplySkipper
			input, rest, done := reply+next, []byte(nil), false
			for !done && input != "" {
				n := min(size, len(input))
				var err error
				if rest, done, err = s.Skip([]byte(input[:n])); err != nil {
					t.Fatalf("%q in pieces of %d: %v", reply, size, err)
				}
				input = input[n:]
			}
			if left := string(rest) + input; left != next {
				t.Errorf("%q in pieces of %d: %q is left", reply, size, left)
			}
		}
	}
	for _, bad := range []string{"?\r\n", "$x\r\n", "*1\n", "$" + strings.Repeat("1", 100)} {
		if _, _, err := new(ReplySkipper).Skip([]byte(bad)); err == nil {
			t.Errorf("%q: no error", bad)
		}
	}
}
