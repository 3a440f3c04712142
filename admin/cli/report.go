package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	ucli "github.com/urfave/cli/v2"

	"codis/internal/usertext"
	"codis/migrate/redis"
	"codis/router/resp"
)

// Exit codes of the commands.
const (
	// ExitFailed: the operation failed or was refused.
	ExitFailed = 1
	// ExitUsage: the command line is wrong, whatever the cluster's state is.
	ExitUsage = 2
)

// Error is what a command returns when it did not succeed.
type Error struct {
	// Command is the full name, such as "codis group add".
	Command string
	// Code is the first word of the node's error. It is CLIENT or USAGE when this program
	// found the error itself.
	Code string
	// Err says what failed, on what, and what to do.
	Err error
	// JSON says that --json was given.
	JSON bool
}

// Error returns the text for people.
func (e *Error) Error() string { return e.Command + ": " + e.Err.Error() }

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }

// exitCode returns the exit code of the process.
func (e *Error) exitCode() int {
	if e.Code == codeUsage || e.Code == "BADARG" {
		return ExitUsage
	}
	return ExitFailed
}

// Codes of errors that no node has sent.
const (
	codeClient = "CLIENT"
	codeUsage  = "USAGE"
)

// Report writes the error that an app returned to w, which is the standard error. It
// returns the exit code: 0 for no error, 1 when the operation failed, 2 when the command
// line was wrong.
func Report(w io.Writer, err error) (exitCode int) {
	if err == nil {
		return 0
	}
	var own *Error
	if !errors.As(err, &own) {
		fmt.Fprintf(w, "codis: %s\n", terminalLines(err.Error()))
		return ExitFailed
	}
	if own.JSON {
		type body struct {
			Command string `json:"command"`
			Code    string `json:"code"`
			Message string `json:"message"`
		}
		// Strings always have a JSON form. If the standard error is closed, there is nobody to
		// tell.
		message := strings.TrimPrefix(own.Err.Error(), own.Code+" ")
		text, _ := json.Marshal(map[string]body{"error": {Command: own.Command, Code: own.Code, Message: message}})
		fmt.Fprintf(w, "%s\n", terminalJSON(string(text)))
	} else {
		fmt.Fprintln(w, terminalLines(own.Error()))
	}
	return own.exitCode()
}

// terminalLines is usertext.Terminal for text that may have several lines.
func terminalLines(text string) string {
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		lines[i] = usertext.Terminal(line)
	}
	return strings.Join(lines, "\n")
}

// OnUsageError is for the field OnUsageError of apps and commands. It turns errors of the
// library's own parser into wrong usage.
func OnUsageError(c *ucli.Context, err error, _ bool) error { return explain(c, usagef("%v", err)) }

// usageError is the error of a wrong command line.
type usageError struct{ text string }

func (e *usageError) Error() string { return e.text }

func usagef(format string, args ...any) error { return &usageError{text: fmt.Sprintf(format, args...)} }

// explain turns the error of a verb into an *Error.
func explain(c *ucli.Context, err error) error {
	e := &Error{Command: c.App.Name, Code: codeClient, Err: err, JSON: c.Bool("json")}
	if c.Command != nil && c.Command.HelpName != "" {
		e.Command = c.Command.HelpName
	}
	var usage *usageError
	var server *resp.ServerError
	switch {
	case errors.As(err, &usage):
		e.Code, e.Err = codeUsage, fmt.Errorf("%w; see %s --help", err, e.Command)
	case errors.As(err, &server):
		e.Code = server.Code
		switch server.Code {
		case "NOAUTH", "WRONGPASS":
			e.Err = withPasswordHint(err)
		case "ERR":
			// Keep the address in the text: this may be the wrong node, or no node at all.
		default:
			e.Err = server
		}
		e.Err = hinting{e.Err}
	}
	e.Err = oneLine{e.Err}
	return e
}

// nodeError marks an error as coming from a node rather than from a Redis server.
type nodeError struct{ error }

func (e nodeError) Unwrap() error { return e.error }

// withPasswordHint names the flags that fix an authentication error.
func withPasswordHint(err error) error {
	if errors.As(err, new(nodeError)) {
		return fmt.Errorf("%w Pass the node's password with --password or CODIS_PASSWORD; the admin password also needs --user admin", err)
	}
	if server := (*redis.Error)(nil); errors.As(err, &server) && server.Hint != "" {
		// The server error's own hint is about the cluster's credentials, which the CLI does not use.
		return errors.New(strings.ReplaceAll(err.Error(), server.Hint, "check --server-user, and --server-password or CODIS_SERVER_PASSWORD"))
	}
	return fmt.Errorf("%w Pass the Redis servers' password with --server-password or CODIS_SERVER_PASSWORD", err)
}

// hinting is an error of a node, with its hints as command lines.
type hinting struct{ error }

func (e hinting) Error() string { return inLines(e.error.Error()) }

func (e hinting) Unwrap() error { return e.error }

// oneLine is an error whose text has no line breaks, whatever a server put into it.
type oneLine struct{ error }

func (e oneLine) Error() string { return singleLine(e.error.Error()) }

func (e oneLine) Unwrap() error { return e.error }
