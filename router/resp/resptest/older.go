package resptest

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"
)

// StartOlder is like StartRedis, but the server poses as a Codis 3.2 server: version 3.2.11, without a replication ID. It runs a
// patched copy of the redis-server on the PATH, which must be version 7.0.15.
func StartOlder(tb testing.TB, args ...string) *Server {
	tb.Helper()
	Reference(tb)
	path := serverPath(tb)
	program := ReadFile(tb, path)
	older := filepath.Join(tb.TempDir(), "redis-server")
	patched := older
	if match := wrapperScript.FindSubmatch(program); match != nil {
		patched += ".bin"
		writeProgram(tb, older, bytes.ReplaceAll(program, match[1], []byte(patched)))
		program = ReadFile(tb, string(match[1]))
	}
	for _, patch := range [][2]string{{"\x007.0.15\x00", "\x003.2.11\x00"}, {"master_replid:", "master_______:"}} {
		if !bytes.Contains(program, []byte(patch[0])) {
			Unavailable(tb, "cannot patch %s: it does not contain %q", path, patch[0])
		}
		program = bytes.ReplaceAll(program, []byte(patch[0]), []byte(patch[1]))
	}
	writeProgram(tb, patched, program)
	return startAt(tb, older, args)
}

// wrapperScript matches a script written by testdata/tools.sh, and captures the binary that it runs.
var wrapperScript = regexp.MustCompile(`^#!/bin/sh\n.* exec "([^"]+)"`)

func writeProgram(tb testing.TB, path string, content []byte) {
	tb.Helper()
	// A concurrent fork would inherit the open file, and running it would fail with ETXTBSY.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	if err := os.WriteFile(path, content, 0o700); err != nil {
		tb.Fatal(err)
	}
}
