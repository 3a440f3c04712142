package resptest

import (
	"fmt"
	"net"
	"strings"
	"testing"
)

// HangUp, at the end of a StartFake reply, closes the connection after any preceding text is sent.
const HangUp = "\x00"

// StartFake starts a scripted server. script receives each command as a string, such as "INFO replication", and returns the raw
// reply. greeting is sent to each new connection before any command.
func StartFake(tb testing.TB, greeting string, script func(cmd string) string) *Scripted {
	tb.Helper()
	say := func(conn net.Conn, text string) bool {
		text, end := strings.CutSuffix(text, HangUp)
		_, err := conn.Write([]byte(text))
		return err == nil && !end
	}
	return StartScripted(tb, Script{
		Greet:   func(conn net.Conn) bool { return say(conn, greeting) },
		Command: func(conn net.Conn, args []string) bool { return say(conn, script(strings.Join(args, " "))) },
	})
}

// Bulk encodes text as a bulk string.
func Bulk(text string) string { return fmt.Sprintf("$%d\r\n%s\r\n", len(text), text) }

// FakeInfo starts a fake server that replies to PING with ping, and to INFO with the given lines.
func FakeInfo(tb testing.TB, ping string, lines ...string) *Scripted {
	tb.Helper()
	return StartFake(tb, "", func(cmd string) string {
		switch name, _, _ := strings.Cut(cmd, " "); name {
		case "PING":
			return ping
		case "INFO":
			return Bulk("# Everything\r\n" + strings.Join(lines, "\r\n") + "\r\n")
		case "CLIENT":
			return "+OK\r\n"
		default:
			return "-ERR unknown command\r\n"
		}
	})
}
