package peer

import (
	"context"
	"fmt"
	"net"
	"time"

	"codis/router/resp"
)

// maxReply is the maximum size of a reply in bytes.
const maxReply = 64 << 20

// Call sends one command on a connection of KindRPC and returns the text of its reply. An
// error reply is a *resp.ServerError.
func Call(ctx context.Context, c net.Conn, args ...string) ([]byte, error) {
	stop := context.AfterFunc(ctx, func() { c.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	if _, err := c.Write(resp.AppendCommandStrings(nil, args...)); err != nil {
		return nil, callError(ctx, args[0], err)
	}
	var scanner resp.ReplyScanner
	buf := make([]byte, 0, 4096)
	for {
		if len(buf) == cap(buf) {
			if len(buf) >= maxReply {
				return nil, fmt.Errorf("%s: the reply has more than %d bytes", args[0], maxReply)
			}
			buf = append(make([]byte, 0, 2*cap(buf)), buf...)
		}
		n, err := c.Read(buf[len(buf):cap(buf)])
		if err != nil {
			return nil, callError(ctx, args[0], err)
		}
		buf = buf[:len(buf)+n]
		end, err := scanner.Next(buf)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", args[0], err)
		}
		if end > 0 {
			reply, _, err := resp.ParseReply(buf[:end])
			if err == nil {
				err = reply.Err()
			}
			return reply.Str, err
		}
	}
}

func callError(ctx context.Context, step string, err error) error {
	if cause := context.Cause(ctx); cause != nil {
		err = cause
	}
	return fmt.Errorf("%s: %w", step, err)
}
