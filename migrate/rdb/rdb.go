// Package rdb checks RDB data before it is sent to a server, because a replica exits when it receives a damaged RDB file. It can
// also build an RDB file from DUMP payloads.
//
// The package reads only the header and the checksum, which every Redis and Valkey version writes the same way. It does not decode
// values.
package rdb

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc64"
	"io"
	"strconv"
	"strings"

	"codis/migrate/fence"
	"codis/router/resp"
)

var (
	// ErrDamaged is returned when a file is truncated or corrupt.
	ErrDamaged = errors.New("damaged RDB file")
	// ErrVersion is returned when a server does not support an RDB version.
	ErrVersion = errors.New("unsupported RDB version")
)

const (
	headerSize   = 9 // "REDIS0010" or "VALKEY080"
	checksumSize = 8
	footerSize   = 2 + checksumSize // a DUMP payload ends with the version and checksum
	endMarker    = 0xff
	// invalidType is an RDB type byte that no value type uses.
	invalidType = 200
)

// jones is the table of Redis's CRC-64 polynomial.
var jones = crc64.MakeTable(0x95ac9329ac4bc9b5)

// checksum is Redis's CRC-64. Unlike Go's, it inverts neither its input nor its result.
type checksum uint64

func (c *checksum) Write(p []byte) (int, error) {
	*c = checksum(^crc64.Update(^uint64(*c), jones, p))
	return len(p), nil
}

// File describes an intact RDB file.
type File struct {
	Version int
	// Checksummed is false if the server ran with "rdbchecksum no".
	Checksummed bool
}

// Check reads an RDB file of the given size and verifies its header, end marker and checksum.
func Check(r io.Reader, size int64) (File, error) {
	var (
		sum     checksum
		header  [headerSize]byte
		trailer [1 + checksumSize]byte
	)
	body := size - int64(len(header)+len(trailer))
	if body < 0 {
		return File{}, fmt.Errorf("%w: truncated to %d bytes", ErrDamaged, size)
	}
	if _, err := io.ReadFull(io.TeeReader(r, &sum), header[:]); err != nil {
		return File{}, err
	}
	digits, known := strings.CutPrefix(string(header[:]), "REDIS")
	if !known {
		digits, known = strings.CutPrefix(digits, "VALKEY")
	}
	version, err := strconv.Atoi(digits)
	if !known || err != nil {
		return File{}, fmt.Errorf("%w: it starts with %q instead of an RDB header", ErrDamaged, header)
	}
	if _, err := io.CopyBuffer(&sum, io.LimitReader(r, body), make([]byte, 1<<20)); err != nil {
		return File{}, err
	}
	if _, err := io.ReadFull(r, trailer[:]); err != nil {
		return File{}, err
	}
	if trailer[0] != endMarker {
		return File{}, fmt.Errorf("%w: no end marker, so it is probably truncated", ErrDamaged)
	}
	_, _ = sum.Write(trailer[:1])
	stored := checksum(binary.LittleEndian.Uint64(trailer[1:]))
	if stored != 0 && stored != sum {
		return File{}, fmt.Errorf("%w: CRC-64 checksum mismatch", ErrDamaged)
	}
	return File{Version: version, Checksummed: stored != 0}, nil
}

// VersionOf returns the RDB version that a server writes, or 0 if the server does not reveal it.
func VersionOf(ctx context.Context, c *resp.Client) (int, error) {
	replies, err := c.Pipeline(ctx, []string{"FUNCTION", "DUMP"}, []string{"INFO", "server"})
	if err != nil {
		return 0, err
	}
	if replies[0].Err() == nil {
		return PayloadVersion(replies[0].Str), nil
	}
	if major, _, _ := strings.Cut(resp.ParseInfo(replies[1].Text())["redis_version"], "."); major == "5" || major == "6" {
		return 9, nil
	}
	return 0, nil
}

// CheckVersion returns ErrVersion if a server is known to reject RDB files and DUMP payloads of
// the given version. It writes nothing.
func CheckVersion(ctx context.Context, c *resp.Client, version int) error {
	own, err := VersionOf(ctx, c)
	if err != nil || own == version {
		return err
	}
	// Comparing numbers is not enough: Valkey 9 writes version 80 but rejects Redis's version 12.
	// RESTORE checks the version before the value, so its error for an invalid value is conclusive.
	var sum checksum
	payload := binary.LittleEndian.AppendUint16([]byte{invalidType}, uint16(version))
	_, _ = sum.Write(payload)
	payload = binary.LittleEndian.AppendUint64(payload, uint64(sum))
	replies, err := c.Pipeline(ctx, []string{"RESTORE", fence.Prefix + "rdb-version", "1", string(payload)}, []string{"CONFIG", "GET", "rdb-version-check"})
	if err != nil {
		return err
	}
	relaxed := len(replies[1].Array) == 2 && replies[1].Array[1].Text() == "relaxed"
	// Replicas reject RESTORE, so for them only the version numbers can be compared.
	if RejectsPayload(fmt.Sprint(replies[0].Err())) || own != 0 && own < version && !relaxed {
		return fmt.Errorf("%w: server %s cannot load RDB version %d; use the same product as the source, in the same version or newer", ErrVersion, c.Addr(), version)
	}
	return nil
}

// RejectsPayload reports whether an error reply to RESTORE rejects the payload's version. Redis
// has no error code for this.
func RejectsPayload(reply string) bool { return strings.Contains(reply, "payload version") }
