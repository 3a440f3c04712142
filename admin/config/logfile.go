package config

import (
	"fmt"
	"io"
	"os"
	"sync"
)

// LogFile is a log file that supports rotation: after the file has been renamed, Reopen creates a new one.
type LogFile struct {
	path string

	mu   sync.Mutex
	file *os.File // guarded by mu
}

// LogOutput returns the log destination. That is the file named by --log-file if set, and otherwise the given default writer, with
// a nil *LogFile.
func (c Config) LogOutput(standard io.Writer) (io.Writer, *LogFile, error) {
	if c.LogFile == "" {
		return standard, nil, nil
	}
	l := &LogFile{path: c.LogFile}
	return l, l, l.Reopen()
}

// Reopen reopens the file. On failure, logging continues to the old file. It does nothing if l is nil.
func (l *LogFile) Reopen() error {
	if l == nil {
		return nil
	}
	file, err := os.OpenFile(l.path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("--log-file: %w", err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.file != nil {
		_ = l.file.Close() // writes are unbuffered, so nothing can be lost
	}
	l.file = file
	return nil
}

// Write implements io.Writer.
func (l *LogFile) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.file.Write(line)
}
