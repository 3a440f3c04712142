package monitor

import (
	"bytes"
	"testing"

	"codis/router/command"
)

func TestLostLinesAreDetected(t *testing.T) {
	var feed Feed
	reader := NewReader("new")
	add := func() { feed.Add(0, "client", command.Lookup([]byte("ping")), [][]byte{[]byte("ping")}) }
	feed.Poll("old")
	for range 2 {
		feed.Poll(reader.ID) // losing an empty reply is harmless
		add()
		old := feed.Poll("old") // what earlier versions send and expect
		if got, ok := reader.Merge([][]byte{feed.Poll(reader.ID), old}); !ok || old[0] != '+' || !bytes.Equal(got, bytes.Repeat(old, 2)) {
			t.Fatalf("got %q, %v, want %q twice", got, ok, old)
		}
	}
	add()
	feed.Poll(reader.ID)
	if _, ok := reader.Merge([][]byte{feed.Poll(reader.ID)}); ok {
		t.Error("a lost line was not detected")
	}
}
