package redis

import (
	"context"
	"strconv"

	"codis/router/resp"
)

// Libraries returns the source code of a server's function libraries by name. Servers before Redis 7 reject the command as unknown.
func Libraries(ctx context.Context, do Do) (map[string]string, error) {
	list, err := do(ctx, "FUNCTION", "LIST", "WITHCODE")
	code := map[string]string{}
	for _, library := range list.Array {
		if fields := Fields(library); fields["library_name"].Text() != "" {
			code[fields["library_name"].Text()] = fields["library_code"].Text()
		}
	}
	return code, err
}

// Fields converts an array of alternating names and values to a map.
func Fields(r resp.Reply) map[string]resp.Reply {
	fields := make(map[string]resp.Reply, len(r.Array)/2)
	for i := 0; i+1 < len(r.Array); i += 2 {
		fields[r.Array[i].Text()] = r.Array[i+1]
	}
	return fields
}

// UnixMilli converts a TIME reply to Unix milliseconds. It returns 0 if the reply is malformed.
func UnixMilli(r resp.Reply) int64 {
	if len(r.Array) != 2 {
		return 0
	}
	seconds, err1 := strconv.ParseInt(r.Array[0].Text(), 10, 64)
	micros, err2 := strconv.ParseInt(r.Array[1].Text(), 10, 64)
	if err1 != nil || err2 != nil {
		return 0
	}
	return seconds*1000 + micros/1000
}
