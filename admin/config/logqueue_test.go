package config

import (
	"bufio"
	"fmt"
	"io"
	"testing"
)

func TestStalledLogDoesNotBlock(t *testing.T) {
	t.Parallel()
	r, w := io.Pipe()
	defer r.Close()
	q := NewLogQueue(w)
	for i := range 2 * logBacklog {
		if _, err := fmt.Fprintln(q, i); (err == nil) != (i < logBacklog) {
			t.Fatalf("line %d: error %v", i, err)
		}
	}
	lines := bufio.NewScanner(r)
	for i := range logBacklog {
		if !lines.Scan() || lines.Text() != fmt.Sprint(i) {
			t.Fatalf("line %d: got %q", i, lines.Text())
		}
	}
}
