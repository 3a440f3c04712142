package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	ucli "github.com/urfave/cli/v2"

	"codis/migrate/redis"
	"codis/router/resp"
	"codis/router/usertext"
)

// Exit codes of the commands.
const (
	// ExitFailed means that the operation failed or was rejected.
	ExitFailed = 1
	// ExitUsage means that the command line is invalid, regardless of the cluster's state.
	ExitUsage = 2
)

// Error is the error type of a failed command.
type Error struct {
	// Command is the full name, such as "codis group add".
	Command string
	// Code is the node's error code, or CLIENT or USAGE for an error detected locally.
	Code string
	// Err describes the failure and the next step.
	Err error
	// JSON is set if --json was given.
	JSON bool
}

// Error returns the message, prefixed with the command name.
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

// Codes of errors that are detected locally.
const (
	codeClient = "CLIENT"
	codeUsage  = "USAGE"
)

// Report writes an app's error to w, normally standard error. It returns the exit code: 0 for success, 1 if the operation failed
// and 2 for invalid usage.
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
		// Strings always encode, and a failure to write to standard error cannot be reported.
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

// OnUsageError converts errors from the library's flag parser into usage errors. It is meant for the OnUsageError field of apps and
// commands.
func OnUsageError(c *ucli.Context, err error, _ bool) error { return explain(c, usagef("%v", err)) }

// usageError reports an invalid command line.
type usageError struct{ text string }

func (e *usageError) Error() string { return e.text }

func usagef(format string, args ...any) error { return &usageError{text: fmt.Sprintf(format, args...)} }

// explain wraps a command's error in an *Error.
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
			// Keep the address in the message: the peer may be the wrong node, or not a node at all.
		default:
			e.Err = server
		}
		e.Err = cliSyntaxError{e.Err}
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

// cliSyntaxError wraps a node's error, and translates its hints to command-line syntax.
type cliSyntaxError struct{ error }

func (e cliSyntaxError) Error() string { return toCLISyntax(e.error.Error()) }

func (e cliSyntaxError) Unwrap() error { return e.error }

// oneLine wraps an error, and removes any line breaks from its message.
type oneLine struct{ error }

func (e oneLine) Error() string { return singleLine(e.error.Error()) }

func (e oneLine) Unwrap() error { return e.error }
