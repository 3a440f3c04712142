// Package aof reads the append-only files of Redis and Valkey without a server: their manifest, the state of their base file, and
// their commands. It does not decode RDB values, and changes no data file in place. Packages journal and scratch call it.
package aof

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// File names, relative to a server's directory.
const (
	// Directory holds the files of Redis 7 and later.
	Directory = "appendonlydir"
	// Single is the only file of Redis 6.2.
	Single   = "appendonly.aof"
	Manifest = Directory + "/" + Single + ".manifest"
	// FirstBase is the base file of a new server, which has no keys.
	FirstBase = Directory + "/" + Single + ".1.base.rdb"
)

// Files returns the names of the data files in a server's directory, in the order in which Redis loads them. The first is the base.
func Files(dir string) (names []string, err error) {
	text, err := os.ReadFile(filepath.Join(dir, Manifest))
	if _, missing := os.Stat(filepath.Join(dir, Single)); err != nil && missing == nil {
		return []string{Single}, nil
	} else if err != nil {
		return nil, errors.New("the manifest is missing")
	}
	for line := range strings.Lines(string(text)) {
		var name, kind string
		_, err := fmt.Sscanf(line, "file %s seq %d type %s", &name, new(int), &kind)
		if err != nil || !strings.HasSuffix(line, "\n") || filepath.Base(name) != name || (kind == "b") != (names == nil) {
			return nil, errors.New("the manifest is malformed")
		}
		if kind != "h" { // history files are about to be deleted
			names = append(names, Directory+"/"+name)
		}
	}
	if len(names) < 2 {
		return nil, errors.New("the manifest is incomplete")
	}
	return names, nil
}

// FormatManifest returns the manifest of a base file and its incremental files.
func FormatManifest(names []string) (text []byte) {
	for i, name := range names {
		text = fmt.Appendf(text, "file %s seq %d type %c\n", filepath.Base(name), Sequence(name), "bi"[min(i, 1)])
	}
	return text
}

// Sequence returns the number in a file's name. Redis counts base files and incremental files separately.
func Sequence(name string) int {
	n := 1 // the file of Redis 6.2 becomes the first base
	_, _ = fmt.Sscanf(filepath.Base(name), Single+".%d.", &n)
	return n
}

// IsSnapshot reports whether a file holds only an RDB snapshot. Any other holds commands, which in Redis 6.2 may follow a snapshot.
func IsSnapshot(name string) bool { return strings.HasSuffix(name, ".rdb") }

// Header holds the metadata at the start of a file.
type Header struct {
	// Snapshot is true if the file starts with an RDB snapshot.
	Snapshot bool
	// Created is the second in which the snapshot was taken, or zero.
	Created time.Time
	// Memory is the memory that the server used at that time, in bytes, or 0.
	Memory int64
	// Received is true if the snapshot came from a master, in a full synchronization. Only Valkey uses such a file as its base.
	Received bool
}

// ReadHeader returns a file's header, which is zero if the file cannot be read.
func ReadHeader(path string) (h Header) {
	head, _ := readAt(path, 0, 512)
	if h.Snapshot = bytes.HasPrefix(head, []byte("REDIS")) || bytes.HasPrefix(head, []byte("VALKEY")); !h.Snapshot {
		return h
	}
	if _, rest, _ := bytes.Cut(head, []byte("\xfa\x05ctime\xc2")); len(rest) >= 4 { // an auxiliary field with a 32-bit value
		h.Created = time.Unix(int64(binary.LittleEndian.Uint32(rest)), 0)
	}
	if _, rest, _ := bytes.Cut(head, []byte("\xfa\x08used-mem")); len(rest) > 20 && rest[0] < 20 { // a larger number is a string
		h.Memory, _ = strconv.ParseInt(string(rest[1:1+rest[0]]), 10, 64)
	} else if len(rest) > 4 && rest[0] == 0xc2 {
		h.Memory = int64(binary.LittleEndian.Uint32(rest[1:]))
	}
	h.Received = bytes.Contains(head, []byte("\xfa\x08aof-base\xc0\x00"))
	return h
}

// CheckEnds returns an error unless a file that is no longer written starts and ends as a complete one does.
func CheckEnds(path string) error {
	const trailer = 9 // a snapshot ends with 0xff and a checksum
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	end, err := readAt(path, max(0, info.Size()-trailer), trailer)
	switch snapshot := ReadHeader(path).Snapshot; {
	case err != nil:
		return err
	case snapshot && len(end) == trailer && end[0] == 0xff:
		return nil
	case !IsSnapshot(path) && (len(end) == 0 || bytes.HasSuffix(end, []byte("\r\n"))):
		return nil
	}
	return ErrTorn
}

// readAt returns up to n bytes of a file.
func readAt(path string, offset int64, n int) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	buf := make([]byte, n)
	if n, err = f.ReadAt(buf, offset); errors.Is(err, io.EOF) {
		err = nil
	}
	return buf[:n], err
}
