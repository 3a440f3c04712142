package command

import (
	"bytes"
	"strconv"
)

// RunsScript reports whether the command is EVAL, EVALSHA, FCALL or one of their read-only forms.
func (c *Command) RunsScript() bool { return c.Family == FamilyScripting && c.Policy == PolicyRoute }

// Destination returns the database that MOVE or COPY with DB writes to, and the position of the key there. The position
// is 0 for other requests, and if the server will reject the number.
func (c *Command) Destination(args [][]byte) (db, key int) {
	var number []byte
	switch c.Name {
	case "move":
		number, key = args[2], 1
	case "copy":
		for at, option := range c.Options(args) {
			if option == "db" {
				number, key = args[at+1], 2
			}
		}
	default:
		return 0, 0
	}
	if db, err := strconv.Atoi(string(number)); err == nil && db >= 0 {
		return db, key
	}
	return 0, 0
}

// Patterns returns the BY and GET patterns of SORT that name other keys.
func (c *Command) Patterns(args [][]byte) (patterns [][]byte) {
	if !c.Flags.Has(FlagCheck) {
		return nil
	}
	for at, option := range c.Options(args) {
		if (option == "by" || option == "get") && bytes.IndexByte(cString(args[at+1]), '*') >= 0 {
			patterns = append(patterns, args[at+1])
		}
	}
	return patterns
}
