package config

import (
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
)

// maxServers keeps a node's report within raftstore.MaxReport, even if every server has an error.
const maxServers = 48

// Servers configures the Redis servers that the node runs.
type Servers struct {
	// Count is the maximum number of servers. They use consecutive ports starting at Port.
	Count, Port int
	// Executable is the server binary. If it is empty, redis-server or valkey-server is looked up in PATH.
	Executable string
}

func (c Config) validateServers() error {
	dir, _ := filepath.Abs(c.Dir)
	switch s := c.Servers; {
	case s.Count == 0:
	case s.Count < 0 || s.Count > maxServers:
		return invalid("servers", strconv.Itoa(s.Count), fmt.Sprintf("expected 0 to %d", maxServers))
	case s.Port < 1 || s.Port > 65536-s.Count:
		return invalid("server-port", strconv.Itoa(s.Port), fmt.Sprintf("expected the first of %d ports between 1 and 65535", s.Count))
	case strings.ContainsAny(dir, "*?[\r\n"):
		// Redis expands such a path as a pattern, and starts with its defaults if nothing matches.
		return invalid("dir", dir, "with --servers, the path cannot contain *, ?, [ or a line break")
	}
	return nil
}
