package aof

import (
	"bytes"
	"errors"
	"io"
	"math"
	"os"
	"slices"
	"strconv"

	"codis/router/resp"
)

var (
	// ErrTorn is returned for a file that ends within a command or transaction, or with zeros, as after a power loss.
	ErrTorn = errors.New("it is truncated")
	// ErrCorrupt is returned for a file with other content than commands and annotations.
	ErrCorrupt = errors.New("it is corrupt")
)

// block is the size of a read.
const block = 256 << 10

// Command is one command of a file. It is valid until the next one is read.
type Command struct {
	Args [][]byte
	// Raw is the encoded command, which ends at the offset End.
	Raw []byte
	End int64
	// Second is the Unix time of the last timestamp annotation, or 0.
	Second int64
	// Open is true if a transaction is incomplete after this command.
	Open bool
}

// Is reports whether the command has a name, in any letter case.
func (c *Command) Is(name string) bool {
	return len(c.Args[0]) == len(name) && bytes.EqualFold(c.Args[0], []byte(name))
}

// Scan calls visit for each command from an offset on, until visit returns false. It returns the end of the last complete command or
// transaction.
func Scan(path string, from int64, visit func(*Command) bool) (whole int64, err error) {
	f, err := os.Open(path)
	if err != nil {
		return from, err
	}
	defer f.Close()
	size, padded, err := Length(path)
	if err != nil {
		return from, err
	}
	scanner := resp.Scanner{Limits: resp.Limits{MaxBulk: math.MaxInt, MaxInline: 1 << 10, MaxArgs: math.MaxInt}}
	c, store := Command{End: from}, make([]byte, block)
	whole = from
	for buf := store[:0]; c.End < size; {
		n := 0
		switch {
		case len(buf) == 0:
		case buf[0] == '#':
			if n = bytes.IndexByte(buf, '\n') + 1; n > 0 { // a torn annotation is followed by the next one on the same line
				c.Second, _ = strconv.ParseInt(string(bytes.TrimSpace(buf[bytes.LastIndexByte(buf[:n], ':')+1:n])), 10, 64)
			}
		case buf[0] != '*':
			return whole, ErrCorrupt
		default:
			if n, err = scanner.Next(buf); err != nil || n > 0 && len(scanner.Args()) == 0 {
				return whole, ErrCorrupt
			}
		}
		if n == 0 {
			left := size - c.End
			if int64(len(buf)) == left || int64(scanner.Need()) > left {
				return whole, ErrTorn
			}
			if store = store[:copy(store[:cap(store)], buf)]; len(store) > cap(store)/2 {
				store = slices.Grow(store, max(len(store), scanner.Need()-len(store)))
			}
			buf = store[:min(int64(cap(store)), left)]
			if _, err := f.ReadAt(buf[len(store):], c.End+int64(len(store))); err != nil {
				return whole, err
			}
			continue
		}
		c.Raw, buf, c.End = buf[:n], buf[n:], c.End+int64(n)
		more := true
		if c.Raw[0] == '*' {
			c.Args = scanner.Args()
			c.Open = c.Is("MULTI") || c.Open && !c.Is("EXEC")
			more = visit(&c)
		}
		if !c.Open {
			whole = c.End
		}
		if !more {
			return whole, nil
		}
	}
	if c.Open || padded {
		return whole, ErrTorn
	}
	return whole, nil
}

// Length returns the size of a file without the zeros at its end, and whether there are any. No command ends with a zero.
func Length(path string) (size int64, padded bool, err error) {
	info, err := os.Stat(path)
	if err != nil {
		return 0, false, err
	}
	for size = info.Size(); size > 0; {
		start := max(0, size-4096)
		buf, err := readAt(path, start, int(size-start))
		if err != nil {
			return 0, false, err
		}
		if size = start + int64(len(bytes.TrimRight(buf, "\x00"))); size > start {
			break
		}
	}
	if info.Size()-size <= 8 && ReadHeader(path).Snapshot { // the checksum of a snapshot may end with zeros
		return info.Size(), false, nil
	}
	return size, size < info.Size(), nil
}

// findBackward calls visit with the offset of each occurrence of pattern, the last one first, until visit returns false.
func findBackward(path string, pattern []byte, visit func(offset int64) bool) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	end, err := f.Seek(0, io.SeekEnd)
	for buf := make([]byte, block+len(pattern)-1); err == nil && end > 0; {
		start, n := max(0, end-block), 0
		if n, err = f.ReadAt(buf[:end-start+int64(len(pattern))-1], start); errors.Is(err, io.EOF) {
			err = nil
		}
		for rest := buf[:n]; bytes.Contains(rest, pattern); { // Contains is much faster than LastIndex
			if rest = rest[:bytes.LastIndex(rest, pattern)]; !visit(start + int64(len(rest))) {
				return nil
			}
		}
		end = start
	}
	return err
}

// annotation returns the timestamp annotation for a Unix time.
func annotation(second int64) string { return "#TS:" + strconv.FormatInt(second, 10) + "\r\n" }

// Whole returns the length of a file without its torn end. A wrong length can make a command swallow the rest of the file, which looks
// the same to Redis, so Whole returns ErrCorrupt if that end contains a complete heartbeat.
func Whole(path string) (length int64, err error) {
	parsed, hidden := int64(0), false
	length, err = Scan(path, 0, func(c *Command) bool { parsed = c.End; return true })
	if !errors.Is(err, ErrTorn) {
		return length, err
	}
	err = findBackward(path, []byte(heartbeatStart), func(offset int64) bool {
		if offset > parsed {
			_, _ = Scan(path, offset, func(*Command) bool { hidden = true; return false }) // a torn heartbeat is skipped
		}
		return offset > parsed && !hidden
	})
	if hidden {
		return length, ErrCorrupt
	}
	return length, err
}
