package backup

import (
	"bufio"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"os"

	"codis/router/resp"
)

// maxExchange is the size at which a batch's further requests go into another exchange, so that other clients get their turn.
const maxExchange = 256 << 10

// batch holds the commands that change some keys of one database. After a failure, it can be sent again from its start.
type batch struct {
	DB, Keys  int
	Exchanges []exchange
	Usage     usage
	// IsBig is set if the batch has one key, whose pieces are sent outside a transaction.
	IsBig bool
}

// exchange holds requests that are sent together.
type exchange struct {
	Requests []byte
	Count    int
	// Last is the reply that the last request must get, if that matters.
	Last string
}

// add appends a command. It starts a new exchange if the last one is full, or has a required reply.
func (b *batch) add(args ...[]byte) {
	if n := len(b.Exchanges); n == 0 || len(b.Exchanges[n-1].Requests) >= maxExchange || b.Exchanges[n-1].Last != "" {
		b.Exchanges = append(b.Exchanges, exchange{})
	}
	x := &b.Exchanges[len(b.Exchanges)-1]
	x.Requests, x.Count = resp.AppendCommand(x.Requests, args...), x.Count+1
}

// count records that the batch changes a key of a group.
func (b *batch) count(group int, c cost) {
	if b.Keys++; b.Usage == nil {
		b.Usage = usage{}
	}
	b.Usage[group] = cost{b.Usage[group].Memory + c.Memory, b.Usage[group].Disk + c.Disk}
}

// cost is the growth of a server's memory and AOF, in bytes.
type cost struct{ Memory, Disk int64 }

// usage holds costs by group.
type usage map[int]cost

func (u usage) add(other usage) {
	for group, c := range other {
		u[group] = cost{u[group].Memory + c.Memory, u[group].Disk + c.Disk}
	}
}

func (u usage) subtract(other usage) {
	for group, c := range other {
		u[group] = cost{u[group].Memory - c.Memory, u[group].Disk - c.Disk}
	}
}

// covers reports whether u has the memory that other needs in every group.
func (u usage) covers(other usage) bool {
	for group, c := range other {
		if c.Memory > u[group].Memory {
			return false
		}
	}
	return true
}

// atLeast returns u with each group's memory raised to n bytes, or to what remains if that is less.
func (u usage) atLeast(n int64, remaining usage) usage {
	raised := usage{}
	for group, c := range u {
		raised[group] = cost{Memory: max(c.Memory, min(n, remaining[group].Memory))}
	}
	return raised
}

// spool stores batches in an unlinked temporary file. The zero value is empty.
type spool struct {
	file    *os.File
	encoder *gob.Encoder
	total   usage
}

func (s *spool) add(b batch) (err error) {
	if b.Keys == 0 {
		return nil
	}
	if s.file == nil {
		if s.file, err = os.CreateTemp("", "codis-rewind-*"); err == nil {
			_ = os.Remove(s.file.Name()) // so that even a killed rewind leaves no data behind
			s.encoder, s.total = gob.NewEncoder(s.file), usage{}
		}
	}
	if err == nil {
		s.total.add(b.Usage)
		err = s.encoder.Encode(b)
	}
	if err != nil {
		return fmt.Errorf("%w; set TMPDIR to a directory with room for the restored keys", err)
	}
	return nil
}

// each calls visit for the batches in order.
func (s *spool) each(visit func(batch) error) error {
	if s.file == nil {
		return nil
	}
	if _, err := s.file.Seek(0, io.SeekStart); err != nil {
		return err
	}
	for decoder := gob.NewDecoder(bufio.NewReader(s.file)); ; {
		var b batch
		if err := decoder.Decode(&b); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if err := visit(b); err != nil {
			return err
		}
	}
}

func (s *spool) close() {
	if s.file != nil {
		s.file.Close()
	}
}
