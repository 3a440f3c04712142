package model

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc64"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"time"

	"codis/migrate/rdb"
)

const (
	manifestName = "appendonly.aof.manifest"
	rdbVersion   = 10
)

// appendOnly is a server's AOF: a manifest, a base file and an incremental file.
type appendOnly struct {
	// delayed is aof_delayed_fsync.
	delayed int
	// dir is empty if the AOF is off. file is nil while nothing is appended.
	dir  string
	file *os.File
	// base and incr are the names in the manifest.
	base, incr string
	sequence   int
	// durable is how much of the incremental file is on the disk, and unsynced has the size at each key's last change after that.
	baseSize, size, durable int64
	unsynced                map[key]int64
	syncing                 bool
	// inherited is the content of the base file when the server started.
	inherited keyspace
	// stale is set while the files have other data than the server, after a full synchronization.
	stale      bool
	rewriting  int
	db, loaded int
	stamped    int64
}

func (a *appendOnly) close() {
	if a.file != nil {
		a.file.Close()
		a.file = nil
	}
}

func (a *appendOnly) touch(k key) {
	if a.file != nil {
		a.unsynced[k] = a.size
	}
}

func (a *appendOnly) synced(k key) bool {
	_, pending := a.unsynced[k]
	return a.dir != "" && !a.stale && !pending
}

func (s *Server) openAOF(dir string) error {
	a := &s.aof
	a.dir = dir
	manifest, err := os.ReadFile(filepath.Join(dir, manifestName))
	if errors.Is(err, os.ErrNotExist) {
		return errors.Join(os.MkdirAll(dir, 0o700), s.rewrite())
	}
	for line := range strings.Lines(string(manifest)) {
		fields := strings.Fields(line) // file NAME seq N type b|i
		text, err := os.ReadFile(filepath.Join(dir, fields[1]))
		if err != nil {
			return err
		}
		if a.sequence = max(a.sequence, number(fields[3])); fields[5] == "b" {
			s.data, a.base, a.baseSize = decodeSnapshot(text), fields[1], int64(len(text))
			a.loaded, a.inherited = len(s.data), maps.Clone(s.data)
		} else {
			a.incr, a.size = fields[1], s.replay(text)
		}
	}
	if a.incr == "" {
		return s.rewrite()
	}
	return errors.Join(os.Truncate(filepath.Join(dir, a.incr), a.size), a.openIncr())
}

// replay runs the commands of a file, and returns its length without a truncated command or transaction.
func (s *Server) replay(text []byte) (valid int64) {
	rest := bytes.NewReader(text)
	for r, c := bufio.NewReader(rest), (&client{isMaster: true}); ; {
		args, err := readCommand(r)
		if err != nil {
			s.dirty = 0
			return valid
		}
		if s.request(c, args); c.queue == nil {
			valid = int64(len(text) - rest.Len() - r.Buffered())
		}
	}
}

func (a *appendOnly) openIncr() (err error) {
	a.file, err = os.OpenFile(filepath.Join(a.dir, a.incr), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	a.durable, a.unsynced, a.stale, a.db, a.stamped = a.size, map[key]int64{}, false, -1, 0
	return err
}

func (s *Server) appendAOF(e effect) {
	a := &s.aof
	if a.file == nil {
		return
	}
	var out []byte
	if now := s.now().Unix(); s.config["aof-timestamp-enabled"] == "yes" && now > a.stamped {
		out, a.stamped = fmt.Appendf(nil, "#TS:%d\r\n", now), now
	}
	n, _ := a.file.Write(append(out, e.encode(&a.db)...))
	if a.size += int64(n); s.config["appendfsync"] == "always" {
		a.durable = a.size
		clear(a.unsynced)
	}
}

func (s *Server) fsync() {
	a := &s.aof
	if a.syncing || a.durable == a.size {
		return
	}
	size, sequence := a.size, a.sequence
	a.syncing = true
	delay := s.on.SyncDelay()
	s.after(delay, func() {
		a.delayed += int(delay / (2 * time.Second)) // Redis postpones a write for that long
		if a.syncing = false; a.sequence == sequence {
			a.durable = max(a.durable, size)
			for k, at := range a.unsynced {
				if at < size {
					delete(a.unsynced, k)
				}
			}
		}
	})
}

// Shutdown syncs the AOF, as a server does before a clean exit. The caller must then call Kill.
func (s *Server) Shutdown() {
	s.locked(func() {
		s.aof.durable = s.aof.size
		clear(s.aof.unsynced)
	})
}

// LosePower cuts the AOF of a killed server. kept is the share of the unsynced bytes that has reached the disk.
func (s *Server) LosePower(kept float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if a := &s.aof; a.durable < a.size {
		_ = os.Truncate(filepath.Join(a.dir, a.incr), a.durable+int64(kept*float64(a.size-a.durable))) // the directory may be lost
	}
}

func (s *Server) bgRewrite(*client, []string) []byte {
	if a := &s.aof; a.dir != "" {
		a.rewriting, a.stale = a.rewriting+1, a.file == nil
		s.after(saveTime, func() { a.rewriting--; _ = s.rewrite() })
	}
	return []byte("+Background append only file rewriting started\r\n")
}

func (s *Server) rewrite() error {
	a, snapshot := &s.aof, s.data.encode()
	path := func(name string) string { return filepath.Join(a.dir, name) }
	old := []string{a.base, a.incr}
	a.close()
	a.sequence++
	a.base, a.incr = fmt.Sprintf("appendonly.aof.%d.base.rdb", a.sequence), fmt.Sprintf("appendonly.aof.%d.incr.aof", a.sequence)
	a.baseSize, a.size = int64(len(snapshot)), 0
	manifest := fmt.Appendf(nil, "file %s seq %d type b\nfile %s seq %[2]d type i\n", a.base, a.sequence, a.incr)
	err := errors.Join(os.WriteFile(path(a.base), snapshot, 0o600), a.openIncr(), os.WriteFile(path("temp"), manifest, 0o600), os.Rename(path("temp"), path(manifestName)))
	for _, name := range old {
		if name != "" {
			os.Remove(path(name))
		}
	}
	return err
}

var crcTable = crc64.MakeTable(0x95ac9329ac4bc9b5)

// sealed adds the footer of a DUMP payload.
func sealed(payload []byte) []byte {
	payload = binary.LittleEndian.AppendUint16(payload, rdbVersion)
	return binary.LittleEndian.AppendUint64(payload, ^crc64.Update(^uint64(0), crcTable, payload))
}

func dump(value string) []byte {
	payload := []byte{0, byte(len(value))}
	if len(value) >= 1<<6 {
		payload = binary.BigEndian.AppendUint32([]byte{0, 0x80}, uint32(len(value)))
	}
	return sealed(append(payload, value...))
}

// cutLength decodes the two forms of a length that dump and rdb.Writer use.
func cutLength(data []byte) (int, []byte) {
	if len(data) > 4 && data[0] == 0x80 {
		return int(binary.BigEndian.Uint32(data[1:])), data[5:]
	} else if len(data) > 0 {
		return int(data[0]), data[1:]
	}
	return 0, nil
}

func cutString(data []byte) (string, []byte) {
	n, rest := cutLength(data)
	n = min(n, len(rest))
	return string(rest[:n]), rest[n:]
}

func (data keyspace) encode() []byte {
	var file bytes.Buffer
	w := rdb.NewWriter(&file, rdbVersion)
	for k, value := range data {
		_ = w.Key(k.db, []byte(k.name), dump(value), -1) // the payload is valid
	}
	_ = w.Close() // a buffer accepts every write
	return file.Bytes()
}

func decodeSnapshot(file []byte) keyspace {
	const header, opSelect, opEnd = len("REDIS0010"), 0xfe, 0xff
	data, k := keyspace{}, key{}
	for rest := file[header:]; rest[0] != opEnd; {
		if rest[0] == opSelect {
			k.db, rest = cutLength(rest[1:])
			continue
		}
		k.name, rest = cutString(rest[1:])
		data[k], rest = cutString(rest)
	}
	return data
}
