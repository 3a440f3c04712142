package resptest

import (
	"testing"

	"codis/router/resp"
)

// AppendReply appends the wire encoding of r.
func AppendReply(dst []byte, r resp.Reply) []byte {
	switch r.Kind {
	case resp.KindSimple:
		return resp.AppendSimple(dst, string(r.Str))
	case resp.KindError:
		return resp.AppendError(dst, string(r.Str))
	case resp.KindInteger:
		return resp.AppendInt(dst, r.Int)
	case resp.KindBulk:
		return resp.AppendBulk(dst, r.Str)
	case resp.KindArray:
		dst = resp.AppendArray(dst, len(r.Array))
		for _, e := range r.Array {
			dst = AppendReply(dst, e)
		}
		return dst
	}
	return resp.AppendNil(dst)
}

// Parse decodes data, which must be exactly one reply.
func Parse[T string | []byte](tb testing.TB, data T) resp.Reply {
	tb.Helper()
	r, n, err := resp.ParseReply([]byte(data))
	if err != nil || n != len(data) {
		tb.Fatalf("%.200q: %d of %d bytes are a reply: %v", data, n, len(data), err)
	}
	return r
}
