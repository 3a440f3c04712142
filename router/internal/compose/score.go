package compose

import (
	"math"
	"strconv"
	"strings"

	"codis/router/resp"
)

func scoreOf(r resp.Reply) float64 {
	score, _ := strconv.ParseFloat(r.Text(), 64)
	return score
}

func zeroIfNaN(score float64) float64 {
	if math.IsNaN(score) {
		return 0
	}
	return score
}

// aggregate applies the option AGGREGATE. Unlike Go's min and max, a server ignores a NaN.
func aggregate(how string, old, score float64) float64 {
	switch {
	case how != "min" && how != "max":
		return zeroIfNaN(old + score)
	case how == "min" && score < old, how == "max" && score > old:
		return score
	}
	return old
}

// formatScore formats a score as servers of a version do: with 17 digits, or from 7.2 on with as few as necessary.
func formatScore(score float64, version string) string {
	switch {
	case math.IsInf(score, 1):
		return "inf"
	case math.IsInf(score, -1):
		return "-inf"
	case isOlder(version, 7, 2), score == 0:
		return strconv.FormatFloat(score, 'g', 17, 64)
	case score == math.Trunc(score) && math.Abs(score) <= 1<<62:
		return strconv.FormatInt(int64(score), 10)
	}
	mantissa, power, _ := strings.Cut(strconv.FormatFloat(score, 'e', -1, 64), "e")
	_, fraction, _ := strings.Cut(mantissa, ".")
	exponent, _ := strconv.Atoi(power)
	if last := exponent - len(fraction); last > -7 && last < 8 || exponent > -4 && exponent < 4 { // last is the power of the last digit
		return strconv.FormatFloat(score, 'f', -1, 64)
	}
	return mantissa + "e" + power[:1] + strings.TrimLeft(power[1:], "0")
}

func isOlder(version string, major, minor int) bool {
	first, rest, _ := strings.Cut(version, ".")
	second, _, _ := strings.Cut(rest, ".")
	a, _ := strconv.Atoi(first)
	b, _ := strconv.Atoi(second)
	return a < major || a == major && b < minor
}
