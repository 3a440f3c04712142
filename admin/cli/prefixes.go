package cli

import (
	"cmp"
	"errors"
	"fmt"

	"codis/admin"
	"codis/router/bytesize"
)

// printPrefixes prints the memory by prefix. Both percentages refer to memory.
func (s *session) printPrefixes(m admin.MemoryByPrefix) error {
	percent := func(part, whole int64) string { return fmt.Sprintf("%.0f%%", 100*float64(part)/float64(max(whole, 1))) }
	table := [][]string{{"MEMORY", "SHARE", "KEYS", "NO TTL", "PREFIX"}}
	for _, p := range m.Prefixes {
		table = append(table, []string{bytesize.Format(p.Bytes), percent(p.Bytes, m.Bytes), fmt.Sprint(p.Keys), percent(p.NoTTLBytes, p.Bytes), printable(cmp.Or(p.Prefix, "(other)"))})
	}
	lines := []string{"", fmt.Sprintf("%s in %d keys, of which %d were scanned", bytesize.Format(m.Bytes), m.Keys, m.Scanned),
		"sizes count keys and values, without the servers' buffers and overhead"}
	for _, note := range m.Notes {
		lines = append(lines, toCLISyntax(note))
	}
	return errors.Join(s.printTable(table), s.printLines(lines...))
}
