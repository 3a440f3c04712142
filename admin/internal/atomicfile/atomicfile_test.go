package atomicfile

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"
)

func TestWriteReplacesAllOrNothing(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "file")
	for _, tc := range []struct {
		from io.Reader
		err  error
		want string
	}{
		{strings.NewReader("first"), nil, "first"},
		{io.MultiReader(strings.NewReader("half"), iotest.ErrReader(io.ErrClosedPipe)), io.ErrClosedPipe, "first"},
		{strings.NewReader("next"), nil, "next"},
	} {
		if err := Write(path, From(tc.from)); !errors.Is(err, tc.err) {
			t.Fatalf("got error %v, want %v", err, tc.err)
		}
		if got, err := os.ReadFile(path); string(got) != tc.want {
			t.Errorf("got %q, %v, want %q", got, err, tc.want)
		}
		if info, err := os.Stat(path); err != nil || info.Mode() != 0o600 {
			t.Errorf("got %v, %v, want mode 0600", info, err)
		}
		if entries, err := os.ReadDir(dir); len(entries) != 1 {
			t.Errorf("got the files %v, %v, want only one", entries, err)
		}
	}
}
