package resptest

import "codis/router/resp"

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
