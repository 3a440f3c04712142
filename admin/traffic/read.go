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

// call is one command.
type call struct {
	args [][]byte
	// client is the address of who sent it, where that is known.
	client string
	db     int
}

// fromScript is the client of what a script does.
const fromScript = affinity.ScriptClient

// cutOff is how SLOWLOG ends a long argument.
var cutOff = regexp.MustCompile(`\.\.\. \(\d+ more (bytes|arguments)\)$`)

// cut says that only the beginning of an argument is known. That is enough where it has a tag.
func (c call) cut(i int) bool {
	return cutOff.Match(c.args[i]) && !bytes.Contains(c.args[i], []byte("}"))
}

// read passes on all commands of a text in which MONITOR or SLOWLOG GET has printed them. Other lines are passed over.
func read(in io.Reader, each func(call)) error {
	lines := bufio.NewReaderSize(textfile.NewReader(in), 1<<16)
	var slow slowlog
	for {
		line, err := lines.ReadString('\n')
		if strings.IndexByte(line, 0) >= 0 {
			return textfile.ErrNotText
		}
		whole := err == nil // the last line is cut off where MONITOR was stopped, and no command then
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

// unquote returns what redis-cli has put into quotes.
func unquote(word string) []byte {
	text, err := strconv.Unquote(word)
	if err != nil {
		text = strings.Trim(word, `"`)
	}
	return []byte(text)
}
