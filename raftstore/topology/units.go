package topology

import (
	"cmp"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Nodes of all versions must be able to parse a stored value. Further units are therefore converted before a command is proposed.

// SizeUnits and DurationUnits name the valid units in error messages.
const (
	SizeUnits     = "such as 4096, 64kb, 8gb or 1tb; KiB, MiB, GiB and TiB also work"
	DurationUnits = "such as 500ms, 30s, 5m, 12h or 7d (write months as days)"
)

var (
	sizeText = regexp.MustCompile(`^(\d+(?:\.\d+)?) ?(?:([kmgt])(i?b|i)?|b)$`)
	dayText  = regexp.MustCompile(`^(\d+(?:\.\d+)?)([dw])(.*)$`)
)

// NormalSize converts a size such as 8GiB, 1.5gb or 1tb to a form that ParseBytes accepts. It returns other text unchanged.
func NormalSize(text string) string {
	m := sizeText.FindStringSubmatch(strings.ToLower(text))
	if _, ok := ParseBytes(text); ok || m == nil {
		return text
	}
	size, _ := strconv.ParseFloat(m[1], 64)
	base := 1024.0
	if m[3] == "" {
		base = 1000 // as in redis.conf
	}
	if m[2] != "" {
		size *= math.Pow(base, float64(1+strings.Index("kmgt", m[2])))
	}
	if size > 1<<62 {
		return text
	}
	return formatBytes(int64(size))
}

var monthsText = regexp.MustCompile(`^[-+\s]*[\d.]+\s*M(\s|$|[\d.]+\s*[wdhWDH])`)

// MayBeMonths reports whether a duration starts with the unit M, which some programs read as months and others as minutes.
func MayBeMonths(text string) bool { return monthsText.MatchString(text) }

// NormalDuration converts a duration such as 7d, 2w or 1D12H to a form that time.ParseDuration accepts. It returns other text unchanged,
// including a duration such as 1M, which could be months.
func NormalDuration(text string) string {
	if MayBeMonths(text) {
		return text
	}
	lower := strings.ReplaceAll(strings.ToLower(text), " ", "")
	if m := dayText.FindStringSubmatch(lower); m != nil {
		days, _ := strconv.ParseFloat(m[1], 64)
		if m[2] == "w" {
			days *= 7
		}
		rest, err := time.ParseDuration(cmp.Or(m[3], "0"))
		if err != nil || rest < 0 {
			return text
		}
		lower = strconv.FormatFloat(24*days+float64(rest/time.Hour), 'f', -1, 64) + "h"
		if rest %= time.Hour; rest > 0 {
			lower += rest.String()
		}
	}
	if _, err := time.ParseDuration(lower); err != nil {
		return text
	}
	return lower
}

// Normal converts the units of a value, as NormalSize and NormalDuration do.
func (d Setting) Normal(value string) string {
	switch d.Kind {
	case KindBytes:
		return NormalSize(value)
	case KindDuration:
		return NormalDuration(value)
	}
	return value
}
