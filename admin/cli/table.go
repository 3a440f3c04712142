package cli

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"codis/router/usertext"
)

const (
	columnGap = 2
	// minColumnWidth is the minimum width of a truncated column. minLastWidth is the minimum width of the last column, which wraps
	// instead.
	minColumnWidth, minLastWidth = 8, 16
)

// layout aligns rows in columns that fit the screen. If header is set, the first row is the header. Cells are truncated to their
// column's width, except in the last column, where they wrap.
func (s screen) layout(rows [][]string, header bool) string {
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
			s.cell(&b, cell, header && i == 0)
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
			s.cell(&b, line, header && i == 0)
			b.WriteByte('\n')
		}
	}
	return b.String()
}

func (s screen) cell(b *strings.Builder, text string, heading bool) {
	if heading && s.colours {
		b.WriteString(bold + text + plain)
		return
	}
	b.WriteString(s.paint(text))
}

func pad(b *strings.Builder, n int) { b.WriteString(strings.Repeat(" ", max(n, 0))) }

// fit returns the column widths. It repeatedly narrows the widest column until the rows fit the screen.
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
			least := minColumnWidth
			if at == len(widths)-1 {
				least = minLastWidth
			}
			if w > least && (widest < 0 || w >= widths[widest]) {
				widest = at
			}
		}
		if widest < 0 {
			break // every column is at its minimum width
		}
		widths[widest]--
	}
	return widths
}

// narrow drops the columns named in spare, in order, until the rows fit the screen.
func (s screen) narrow(rows [][]string, spare []string) [][]string {
	for _, heading := range spare {
		at := slices.Index(rows[0], heading)
		if s.width == 0 || at < 0 || fullWidth(rows) <= s.width {
			continue
		}
		for i, row := range rows {
			rows[i] = slices.Delete(row, at, at+1)
		}
	}
	return rows
}

// fullWidth returns the width of the rows without truncation.
func fullWidth(rows [][]string) int {
	widths := screen{}.fit(rows)
	total := columnGap * (len(widths) - 1)
	for _, w := range widths {
		total += w
	}
	return total
}

// ellipsis truncates text to n characters.
func ellipsis(text string, n int) string {
	if utf8.RuneCountInString(text) <= n {
		return text
	}
	return string([]rune(text)[:n-1]) + "…"
}

// verbatim is the prefix of a cell that holds a command and must not be wrapped.
const verbatim = "  "

// wrap splits text into lines of at most n characters, at spaces if possible. It never splits a command that contains key names,
// because a shell would run the second line of a pasted command separately.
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

// screen describes the output device.
type screen struct {
	// terminal is set if the output is a terminal. colours is set if, in addition, neither NO_COLOR nor TERM=dumb disables colour.
	terminal, colours bool
	// width is in characters, and height in lines; 0 means no limit.
	width, height int
}

// defaultWidth is used for a terminal that does not report its width.
const defaultWidth = 80

// screenOf inspects the output device. COLUMNS overrides the width, even if out is not a terminal.
func screenOf(out any, getenv func(string) string) screen {
	var s screen
	if f, ok := out.(*os.File); ok {
		if size, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ); err == nil {
			s.terminal, s.width, s.height = true, int(size.Col), int(size.Row)
			if s.width == 0 {
				s.width = defaultWidth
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

// statusColours maps cell contents to colours. Colour is only a visual aid, and carries no extra information.
var statusColours = map[string]string{
	"up": green, "ok": green, "ready": green, "done": green, "leader": green,
	"suspect": yellow, "loading": yellow, "syncing": yellow, "busy": yellow, "warn": yellow, "warning": yellow, "holding": yellow,
	"migrating": yellow, "paused": yellow, "blocked": yellow, "cancelling": yellow, "degraded": yellow, "not ready": yellow, "unassigned": yellow,
	"critical": red, "down": red, "denied": red, "diverged": red, "fail": red, "failed": red, "alarm": red,
}

// paint colours a cell that holds a known status.
func (s screen) paint(cell string) string {
	if colour := statusColours[cell]; s.colours && colour != "" {
		return colour + cell + plain
	}
	return cell
}
