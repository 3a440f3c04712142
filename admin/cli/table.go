package cli

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"codis/internal/usertext"
)

const (
	columnGap = 2
	// narrowest is the least width to which a column is cut. narrowestLast is that of the
	// last column, which is wrapped and not cut.
	narrowest, narrowestLast = 8, 16
)

// layout returns rows as columns that fit the screen. If heads is set, the first row
// holds the heads. Cells are cut to the width of their column. Those of the last column
// go on in further lines.
func (s screen) layout(rows [][]string, heads bool) string {
	rows = slices.Clone(rows)
	for i, row := range rows {
		rows[i] = nil
		for _, cell := range row {
			rows[i] = append(rows[i], usertext.Terminal(cell))
		}
	}
	widths := s.fit(rows)
	var b strings.Builder
	for i, row := range rows {
		last := len(row) - 1
		for at, cell := range row[:max(last, 0)] {
			cell = ellipsis(cell, widths[at])
			s.cell(&b, cell, heads && i == 0)
			pad(&b, widths[at]+columnGap-utf8.RuneCountInString(cell))
		}
		if last < 0 {
			b.WriteByte('\n')
			continue
		}
		indent := 0
		for _, w := range widths[:last] {
			indent += w + columnGap
		}
		for n, line := range wrap(row[last], widths[last]) {
			if n > 0 {
				pad(&b, indent)
			}
			s.cell(&b, line, heads && i == 0)
			b.WriteByte('\n')
		}
	}
	return b.String()
}

func (s screen) cell(b *strings.Builder, text string, head bool) {
	if head && s.colours {
		b.WriteString(bold + text + plain)
		return
	}
	b.WriteString(s.paint(text))
}

func pad(b *strings.Builder, n int) { b.WriteString(strings.Repeat(" ", max(n, 0))) }

// fit returns the widths of the columns. If the cells need more than the screen has, fit
// narrows the widest column again and again until they fit.
func (s screen) fit(rows [][]string) []int {
	var widths []int
	for _, row := range rows {
		for at, cell := range row {
			if at == len(widths) {
				widths = append(widths, 0)
			}
			widths[at] = max(widths[at], utf8.RuneCountInString(cell))
		}
	}
	total := columnGap * (len(widths) - 1)
	for _, w := range widths {
		total += w
	}
	for ; s.width > 0 && total > s.width; total-- {
		widest := -1
		for at, w := range widths {
			least := narrowest
			if at == len(widths)-1 {
				least = narrowestLast
			}
			if w > least && (widest < 0 || w >= widths[widest]) {
				widest = at
			}
		}
		if widest < 0 {
			break // the screen is too narrow for so many columns
		}
		widths[widest]--
	}
	return widths
}

// narrow removes columns while the rows are too wide for the screen. It removes those
// whose heads are in spare, in that order.
func (s screen) narrow(rows [][]string, spare []string) [][]string {
	for _, head := range spare {
		at := slices.Index(rows[0], head)
		if s.width == 0 || at < 0 || needed(rows) <= s.width {
			continue
		}
		for i, row := range rows {
			rows[i] = slices.Delete(row, at, at+1)
		}
	}
	return rows
}

// needed returns how wide the rows are when nothing is cut.
func needed(rows [][]string) int {
	widths := screen{}.fit(rows)
	total := columnGap * (len(widths) - 1)
	for _, w := range widths {
		total += w
	}
	return total
}

// ellipsis cuts a text to n characters.
func ellipsis(text string, n int) string {
	if utf8.RuneCountInString(text) <= n {
		return text
	}
	return string([]rune(text)[:n-1]) + "…"
}

// verbatim starts a cell that holds a command.
const verbatim = "  "

// wrap divides a text into lines of at most n characters, at spaces if possible. It does not divide commands with key
// names: a shell would run the second line of a pasted command on its own.
func wrap(text string, n int) (lines []string) {
	if strings.HasPrefix(text, verbatim) {
		return []string{text}
	}
	switch at := strings.Index(text, "codis colocate add "); {
	case at == 0:
		return []string{text}
	case at > 0 && utf8.RuneCountInString(text) > n:
		return append(wrap(strings.TrimRight(text[:at], " "), n), text[at:])
	}
	rest := []rune(text)
	for len(rest) > n {
		at := n
		for i := n; i > n/2; i-- {
			if rest[i] == ' ' {
				at = i
				break
			}
		}
		lines = append(lines, strings.TrimRight(string(rest[:at]), " "))
		rest = []rune(strings.TrimLeft(string(rest[at:]), " "))
	}
	return append(lines, string(rest))
}

// screen describes where the output goes.
type screen struct {
	// terminal says that the output is a terminal, where text can be overwritten. colours
	// says that it may also be coloured: neither NO_COLOR nor TERM=dumb forbids that.
	terminal, colours bool
	// width is in characters, and height in lines; 0 means no limit.
	width, height int
}

// usualWidth is the width of a terminal that does not tell its own.
const usualWidth = 80

// screenOf describes where out goes. COLUMNS overrides the width of the terminal, and
// also applies where there is none.
func screenOf(out any, getenv func(string) string) screen {
	var s screen
	if f, ok := out.(*os.File); ok {
		if size, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ); err == nil {
			s.terminal, s.width, s.height = true, int(size.Col), int(size.Row)
			if s.width == 0 {
				s.width = usualWidth
			}
		}
	}
	if n, err := strconv.Atoi(getenv("COLUMNS")); err == nil && n > 0 {
		s.width = n
	}
	s.colours = s.terminal && getenv("NO_COLOR") == "" && getenv("TERM") != "dumb"
	return s
}

// Escape sequences for colours.
const (
	bold   = "\x1b[1m"
	red    = "\x1b[31m"
	green  = "\x1b[32m"
	yellow = "\x1b[33m"
	plain  = "\x1b[0m"
)

// wordColours are the colours of words that fill a whole cell. They only help the eye,
// since the word says the same.
var wordColours = map[string]string{
	"up": green, "ok": green, "ready": green, "done": green, "leader": green,
	"suspect": yellow, "loading": yellow, "syncing": yellow, "busy": yellow, "warn": yellow, "warning": yellow, "holding": yellow,
	"migrating": yellow, "paused": yellow, "cancelling": yellow, "degraded": yellow, "not ready": yellow, "unassigned": yellow,
	"critical": red, "down": red, "denied": red, "fail": red, "failed": red, "alarm": red,
}

// paint colours a word.
func (s screen) paint(word string) string {
	if colour := wordColours[word]; s.colours && colour != "" {
		return colour + word + plain
	}
	return word
}
