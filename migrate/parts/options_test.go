package parts

import (
	"bytes"
	"testing"

	"codis/migrate/stream"
)

func writeOf(line string) stream.Write {
	args := bytes.Fields([]byte(line))
	return stream.Write{Command: string(args[0]), Args: args, Key: args[1]}
}

func TestOptionsDoNotHideElements(t *testing.T) {
	t.Parallel()
	for _, line := range []string{"zadd z ch\x00 CH 0x10 m 2 n", "hpersist h FIELDS\x00 3 m fields n"} {
		var e elements
		e.written(writeOf(line))
		if _, dirty := e.dirty["m"]; !dirty {
			t.Errorf("%q: m is not among the changed elements %v", line, e.dirty)
		}
	}
}

func TestListSidesEndAtZeroByte(t *testing.T) {
	t.Parallel()
	var l list
	l.written(writeOf("lmove l l LEFT\x00 right\x00x"))
	if len(l.changes) != 2 || l.changes[0].left != -1 || l.changes[1].right != 1 {
		t.Errorf("got %+v, want a pop on the left and a push on the right", l.changes)
	}
}
