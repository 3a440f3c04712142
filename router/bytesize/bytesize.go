// Package bytesize formats byte counts for messages and tables.
package bytesize

import (
	"fmt"
	"strings"
)

// Format returns n with a binary unit (1 KB is 1024 bytes, as in redis.conf) and at most one decimal: "512 B", "1.5 KB", "100 MB".
func Format(n int64) string {
	f, units := float64(n), []string{"B", "KB", "MB", "GB", "TB", "PB", "EB"}
	for max(f, -f) >= 1023.95 { // anything larger would be rounded to 1024
		f, units = f/1024, units[1:]
	}
	return strings.TrimSuffix(fmt.Sprintf("%.1f", f), ".0") + " " + units[0]
}
