package rdb

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
)

// Opcodes of the RDB format. Value types are below firstOpcode.
const (
	firstOpcode = 0xf0
	opFunction  = 0xf5
	opExpiry    = 0xfc
	opSelect    = 0xfe
)

// IsValkey reports whether an RDB version is specific to Valkey.
func IsValkey(version int) bool { return version >= 80 }

// Writer builds an RDB file from DUMP payloads, which encode values as the file does.
type Writer struct {
	out         *bufio.Writer // keeps the first error
	sum         checksum
	version, db int
}

// NewWriter starts a file of an RDB version.
func NewWriter(to io.Writer, version int) *Writer {
	w := &Writer{version: version, db: -1}
	w.out = bufio.NewWriterSize(io.MultiWriter(to, &w.sum), 256<<10)
	if IsValkey(version) {
		fmt.Fprintf(w.out, "VALKEY%03d", version)
	} else {
		fmt.Fprintf(w.out, "REDIS%04d", version)
	}
	return w
}

// PayloadVersion returns the RDB version of a DUMP payload, or 0 if it is too short.
func PayloadVersion(payload []byte) int {
	if len(payload) < footerSize {
		return 0
	}
	return int(binary.LittleEndian.Uint16(payload[len(payload)-footerSize:]))
}

// Key adds a key, which must be unique in its database. The expiry is in Unix milliseconds, or negative for none.
func (w *Writer) Key(db int, name, payload []byte, expiry int64) error {
	if len(payload) <= footerSize || PayloadVersion(payload) != w.version || payload[0] >= firstOpcode {
		return fmt.Errorf("key %.64q in database %d: its DUMP payload is not a plain value of RDB version %d", name, db, w.version)
	}
	head := w.out.AvailableBuffer()
	if db != w.db {
		head, w.db = appendLength(append(head, opSelect), db), db
	}
	if expiry >= 0 {
		head = binary.LittleEndian.AppendUint64(append(head, opExpiry), uint64(expiry))
	}
	_, _ = w.out.Write(append(appendLength(append(head, payload[0]), len(name)), name...))
	_, err := w.out.Write(payload[1 : len(payload)-footerSize])
	return err
}

// Function adds a function library. Close reports any error.
func (w *Writer) Function(code string) {
	_, _ = w.out.Write(append(appendLength([]byte{opFunction}, len(code)), code...))
}

// Close completes the file.
func (w *Writer) Close() error {
	_ = w.out.WriteByte(endMarker)
	_ = w.out.Flush()
	_, _ = w.out.Write(binary.LittleEndian.AppendUint64(nil, uint64(w.sum)))
	return w.out.Flush()
}

func appendLength(to []byte, n int) []byte {
	if n < 1<<6 {
		return append(to, byte(n))
	}
	return binary.BigEndian.AppendUint32(append(to, 0x80), uint32(n))
}
