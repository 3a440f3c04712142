package keyindex

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"

	"golang.org/x/sys/unix"

	"codis/migrate/pipeline"
	"codis/router/bytesize"
)

const (
	// chunkBytes is the buffer size of one list. There are at most 2 * 1024 lists.
	chunkBytes = 8 << 10
	// reserve is the disk space that is left for the Raft log.
	reserve = 256 << 20
)

// spool stores many append-only lists in one file. The file is unlinked, so a crash leaves nothing behind.
// After the first error it is closed and stores nothing.
type spool struct {
	file *os.File
	size int64
	err  error
}

// list is a sequence of records: a database number as a uvarint, then a key name as a RESP bulk string.
type list struct {
	chunks []chunk
	tail   []byte
}

type chunk struct {
	offset    int64
	size, crc uint32
}

func newSpool(dir string) *spool {
	file, err := os.CreateTemp(dir, "key-index-")
	if err != nil {
		return &spool{err: err}
	}
	s := &spool{file: file}
	_ = s.fail(os.Remove(file.Name()))
	return s
}

func (s *spool) fail(err error) error {
	if s.err == nil && err != nil {
		s.err = err
		_ = s.file.Close()
	}
	return s.err
}

func (s *spool) add(l *list, db int, name []byte) {
	if s.err != nil {
		return
	}
	if len(l.tail) > 0 && len(l.tail)+binary.MaxVarintLen32+len(name) > chunkBytes {
		_ = s.fail(s.write(l))
	}
	if l.tail == nil {
		l.tail = make([]byte, 0, chunkBytes)
	}
	l.tail = append(binary.AppendUvarint(l.tail, uint64(db)), name...)
}

func (s *spool) write(l *list) error {
	var disk unix.Statfs_t
	if err := unix.Fstatfs(int(s.file.Fd()), &disk); err == nil && uint64(disk.Bavail)*uint64(disk.Bsize) < reserve {
		return fmt.Errorf("%s: less than %s of disk space is free", s.file.Name(), bytesize.Format(reserve))
	}
	l.chunks = append(l.chunks, chunk{s.size, uint32(len(l.tail)), crc32.ChecksumIEEE(l.tail)})
	n, err := s.file.Write(l.tail)
	s.size, l.tail = s.size+int64(n), l.tail[:0]
	return err
}

// read visits the current records of a list. visit may retain the name.
func (x *Index) read(l *list, visit func(db int, name []byte) error) error {
	x.mu.Lock()
	chunks, tail := l.chunks, bytes.Clone(l.tail)
	x.mu.Unlock()
	for _, c := range chunks {
		data := make([]byte, c.size)
		if _, err := x.file.file.ReadAt(data, c.offset); err != nil {
			return x.fail(err)
		}
		if crc32.ChecksumIEEE(data) != c.crc { // a missing name would lose a key
			return x.fail(errors.New("the key index file is corrupt"))
		}
		if err := records(data, visit); err != nil {
			return err
		}
	}
	return records(tail, visit)
}

func records(data []byte, visit func(db int, name []byte) error) error {
	for w := (pipeline.Walker{Rest: data}); len(w.Rest) > 0; {
		db, n := binary.Uvarint(w.Rest)
		w.Rest = w.Rest[n:]
		name, err := w.Word()
		if err == nil {
			err = visit(int(db), name)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
