package mover

import (
	"fmt"
	"strconv"

	"codis/migrate/redis"
	"codis/router/resp"
)

const (
	bulkSetting   = "proto-max-bulk-len"
	bufferSetting = "client-query-buffer-limit"
	defaultBulk   = 512 << 20
	// bufferReserve is the part of the query buffer that is kept free for the requests around a value.
	bufferReserve = 64 << 10
)

// sizeLimits bound the requests to a target. They are checked before sending, because a server enforces them by closing the
// connection, which looks like a network failure.
type sizeLimits struct {
	argument sizeLimit
	buffer   sizeLimit // query buffer limit; newer servers count a whole transaction toward it
}

// sizeLimitsOf reads the replies to CONFIG GET for both settings.
func sizeLimitsOf(server string, bulk, buffer resp.Reply) sizeLimits {
	read := func(r resp.Reply, setting string, reserve int64) sizeLimit {
		n, _ := strconv.ParseInt(redis.Fields(r)[setting].Text(), 10, 64) // 0 if CONFIG is denied
		return sizeLimit{max(0, n-reserve), server, setting}
	}
	l := sizeLimits{read(bulk, bulkSetting, 0), read(buffer, bufferSetting, bufferReserve)}
	l.argument.lower(l.buffer)
	return l
}

func (l *sizeLimits) lower(to sizeLimits) {
	l.argument.lower(to.argument)
	l.buffer.lower(to.buffer)
}

// sizeLimit is a limit together with the server and setting that impose it.
type sizeLimit struct {
	bytes           int64 // 0 if unknown
	server, setting string
}

func (l sizeLimit) below(size int64) bool { return l.bytes > 0 && l.bytes < size }

func (l *sizeLimit) lower(to sizeLimit) {
	if l.bytes == 0 || to.below(l.bytes) {
		*l = to
	}
}

func (l sizeLimit) check(size int64) error {
	if l.below(size) {
		return tooLongError{l, size}
	}
	return nil
}

type tooLongError struct {
	sizeLimit
	size int64
}

func (e tooLongError) Error() string {
	return fmt.Sprintf("its value has %d bytes, but %s accepts at most %d; raise %s on that server", e.size, e.server, e.bytes, e.setting)
}
