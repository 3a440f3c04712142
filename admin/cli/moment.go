package cli

import (
	"regexp"
	"strconv"
	"strings"
	"time"

	"codis/raftstore/topology"
)

const timeSyntax = "RFC 3339, local time such as '2026-03-01 14:02' or 14:02:10, Unix seconds, or an age such as 10m"

var (
	unixTime = regexp.MustCompile(`^@?(\d{10})(?:\.(\d{1,9})|(\d{3}))?$`)
	ageTerm  = regexp.MustCompile(`^(\d+(?:\.\d+)?) ?(seconds?|secs?|s|minutes?|mins?|m|hours?|hrs?|h|days?|d),? ?`)
)

// parseMoment parses a time as people type it. A time of day means its latest occurrence, and a time without a zone is in the zone of now.
func parseMoment(text string, now time.Time) (time.Time, error) {
	text = strings.Join(strings.Fields(strings.Trim(text, `"' `)), " ")
	if m := unixTime.FindStringSubmatch(text); m != nil {
		seconds, _ := strconv.ParseInt(m[1], 10, 64)
		nanoseconds, _ := strconv.ParseInt((m[2] + m[3] + "000000000")[:9], 10, 64)
		return time.Unix(seconds, nanoseconds), nil
	}
	if topology.MayBeMonths(text) {
		return time.Time{}, usagef("the unit of %q is ambiguous; write minutes as 10m, and months as days, such as 30d", text)
	}
	if age, ok := parseAge(strings.TrimSuffix(strings.TrimPrefix(strings.ToLower(text), "-"), " ago")); ok {
		return now.Add(-age).Truncate(time.Millisecond), nil
	}
	upper := strings.NewReplacer(" UTC", "Z", "UTC", "Z", " GMT", "Z", " Z", "Z", " +", "+", " -", "-").Replace(strings.ToUpper(text))
	for _, date := range []string{"2006-01-02T", "2006-01-02 ", "2006/01/02 ", ""} {
		for _, clock := range []string{"15:04:05", "15:04"} {
			for _, zone := range []string{"", "Z07:00", "Z0700", "Z07"} {
				at, err := time.ParseInLocation(date+clock+zone, upper, now.Location())
				if err != nil {
					continue
				}
				if date == "" {
					return latest(at, zone != "", now), nil
				}
				return at, nil
			}
		}
	}
	if at, err := time.ParseInLocation(time.DateOnly, text, now.Location()); err == nil {
		return at, nil
	}
	return time.Time{}, usagef("cannot parse the time %q; use %s", text, timeSyntax)
}

// latest returns the last moment before now at which a clock showed a time of day.
func latest(clock time.Time, zoned bool, now time.Time) time.Time {
	if _, offset := clock.Zone(); zoned {
		now = now.In(time.FixedZone("", offset))
	}
	at := time.Date(now.Year(), now.Month(), now.Day(), clock.Hour(), clock.Minute(), clock.Second(), clock.Nanosecond(), now.Location())
	if at.After(now) {
		return at.AddDate(0, 0, -1)
	}
	return at
}

// parseAge parses durations such as 1h30m, 2d and "10 minutes".
func parseAge(text string) (age time.Duration, ok bool) {
	units := map[byte]time.Duration{'s': time.Second, 'm': time.Minute, 'h': time.Hour, 'd': 24 * time.Hour}
	for ok = text != ""; ok && text != ""; {
		m := ageTerm.FindStringSubmatch(text)
		if m == nil {
			return 0, false
		}
		n, _ := strconv.ParseFloat(m[1], 64)
		age, text = age+time.Duration(n*float64(units[m[2][0]])), text[len(m[0]):]
		ok = n < 1e5 || m[2][0] == 's' && n < 1e9
	}
	return age, ok
}
