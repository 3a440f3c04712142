package merge

import (
	"bytes"
	"testing"

	"codis/router/command"
	"codis/router/resp"
)

// FuzzJoin checks that merging arbitrary complete replies never panics, and yields exactly one reply.
func FuzzJoin(f *testing.F) {
	for _, seed := range []string{
		"*2\r\n$1\r\na\r\n$-1\r\n*1\r\n$1\r\nb\r\n", ":1\r\n:2\r\n", "+OK\r\n+OK\r\n", "-ERR x\r\n+OK\r\n", "*2\r\n:1\r\n:0\r\n*2\r\n:0\r\n:1\r\n",
		"*-1\r\n*0\r\n", "$3\r\nabc\r\n*1\r\n*1\r\n:1\r\n", "%1\r\n+a\r\n+b\r\n", "*1\r\n$0\r\n\r\n*3\r\n:1\r\n$2\r\n\r\n\r\n$-1\r\n", "_\r\n", "*1\r\n_\r\n*1\r\n|1\r\n+a\r\n+b\r\n$1\r\nc\r\n",
	} {
		f.Add([]byte(seed), []byte{0, 1, 0}, uint8(command.JoinArray))
	}
	f.Fuzz(func(t *testing.T, stream, order []byte, kind uint8) {
		j := &Parts{Kind: command.Join(kind % 6)}
		var scan resp.ReplyScanner
		for len(stream) > 0 && len(j.Replies) < 8 {
			n, err := scan.Next(stream)
			if err != nil || n == 0 {
				break
			}
			j.Replies = append(j.Replies, stream[:n:n])
			stream = stream[n:]
		}
		if len(j.Replies) == 0 {
			return
		}
		for _, part := range order {
			j.Order = append(j.Order, uint16(int(part)%len(j.Replies)))
		}
		got := j.AppendTo([]byte("before"), false)
		reply, ok := bytes.CutPrefix(got, []byte("before"))
		if !ok {
			t.Fatalf("what stood before is gone: %q", got)
		}
		scan.Reset()
		if n, err := scan.Next(reply); err != nil || n != len(reply) {
			t.Fatalf("%q is not one reply: %d, %v", reply, n, err)
		}
	})
}
