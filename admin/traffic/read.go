package traffic

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"regexp"
	"strconv"
	"strings"

	"codis/admin/textfile"
	"codis/router/affinity"
)

// call is one captured command.
type call struct {
	args [][]byte
	// client is the sender's address, if known.
	client string
	db     int
}

// fromScript is the client name of commands issued by scripts.
const fromScript = affinity.ScriptClient

// truncationSuffix matches the suffix that SLOWLOG appends to a truncated argument.
var truncationSuffix = regexp.MustCompile(`\.\.\. \(\d+ more (bytes|arguments)\)$`)

// truncated reports whether an argument is truncated so that its slot is unknown. A complete hash tag is enough to determine the
// slot.
func (c call) truncated(i int) bool {
	return truncationSuffix.Match(c.args[i]) && !bytes.Contains(c.args[i], []byte("}"))
}

// read calls each for every command in the output of MONITOR or SLOWLOG GET. It ignores other lines.
func read(in io.Reader, each func(call)) error {
	lines := bufio.NewReaderSize(textfile.NewReader(in), 1<<16)
	var slow slowlog
	for {
		line, err := lines.ReadString('\n')
		if strings.IndexByte(line, 0) >= 0 {
			return textfile.ErrNotText
		}
		whole := err == nil // stopping MONITOR can leave an incomplete last line
		line = strings.TrimRight(line, " \t\r\n")
		if m, ok := affinity.ParseLine(line); ok {
			each(call{args: m.Args, client: m.Client, db: m.DB})
		} else if line != "" || whole {
			slow.add(line)
		}
		if errors.Is(err, io.EOF) {
			slow.end(each)
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// unquote decodes a string that redis-cli has quoted.
func unquote(quoted string) []byte {
	text, err := strconv.Unquote(quoted)
	if err != nil {
		text = strings.Trim(quoted, `"`)
	}
	return []byte(text)
}
