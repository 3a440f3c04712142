package stream

import (
	"fmt"
	"io"
	"strconv"
	"strings"

	"codis/router/resp"
)

// Sync is a server's reply to PSYNC.
type Sync struct {
	// Full is true if a snapshot precedes the stream.
	Full bool
	// Offset is the replication offset after which the stream starts.
	Offset int64
}

// PSync requests the replication stream after an offset, or a full synchronization if replID is empty. It reads nothing
// beyond the reply. The caller sets the connection's deadline. A permanent refusal wraps ErrRefused.
func PSync(conn io.ReadWriter, replID string, offset int64) (Sync, error) {
	first := offset + 1
	if replID == "" {
		replID, first = "?", -1
	}
	if _, err := conn.Write(resp.AppendCommandStrings(nil, "PSYNC", replID, strconv.FormatInt(first, 10))); err != nil {
		return Sync{}, err
	}
	line, err := readLine(conn)
	if err != nil {
		return Sync{}, err
	}
	switch args := strings.Fields(line); {
	case args[0] == "+CONTINUE" && first >= 0:
		return Sync{Offset: offset}, nil
	case args[0] == "+FULLRESYNC" && len(args) == 3:
		offset, err := strconv.ParseInt(args[2], 10, 64)
		return Sync{Full: true, Offset: offset}, err
	case args[0] == "-NOMASTERLINK", args[0] == "-LOADING", args[0] == "-BUSY":
		return Sync{}, fmt.Errorf("PSYNC: %s", line[1:])
	}
	return Sync{}, fmt.Errorf("%w: PSYNC: %s", ErrRefused, strings.TrimPrefix(line, "-"))
}

// readLine returns the next line that is not blank. A server sends newlines while it prepares a snapshot.
func readLine(r io.Reader) (string, error) {
	var line []byte
	for one := make([]byte, 1); len(line) < 1024; {
		if _, err := io.ReadFull(r, one); err != nil {
			return "", err
		}
		if line = append(line, one[0]); one[0] == '\n' {
			if text := strings.TrimSpace(string(line)); text != "" {
				return text, nil
			}
			line = line[:0]
		}
	}
	return "", fmt.Errorf("PSYNC: %w: the reply is too long", resp.ErrProtocol)
}
