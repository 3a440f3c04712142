package stream

import (
	"bytes"
	"testing"
)

func TestCopyReportsTargetDatabase(t *testing.T) {
	t.Parallel()
	for _, line := range []string{"COPY a b DB 2", "COPY a b DB 1 REPLACE db 2", "COPY a b DB\x00x 2", "COPY db b DB 2"} {
		found := false
		p := newParser(func(w Write) { found = found || w.DB == 2 && string(w.Key) == "b" })
		p.db = 0
		if err := p.command(bytes.Fields([]byte(line))); err != nil || !found {
			t.Errorf("%q: no write of b in database 2 was reported (error: %v)", line, err)
		}
	}
}
