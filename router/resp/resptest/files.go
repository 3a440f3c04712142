package resptest

import (
	"os"
	"testing"
)

// ReadFile returns the contents of a file.
func ReadFile(tb testing.TB, path string) []byte {
	tb.Helper()
	content, err := os.ReadFile(path)
	if err != nil {
		tb.Fatal(err)
	}
	return content
}
