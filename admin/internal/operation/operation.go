// Package operation defines admin operations, parses their arguments and encodes their replies.
// Package admin implements and dispatches them.
package operation

import (
	"context"
	"reflect"
	"slices"
	"strings"

	"codis/router/acl"
)

// Operation is the single definition from which the RESP command, CLI, HTTP API and help are derived.
type Operation struct {
	// Name is the command name, and Sub is an optional subcommand. The subcommand normally follows the name, as in CODIS.GROUP ADD.
	// If SubAt is 2, it follows the first argument, as in CODIS.JOB id PAUSE.
	Name, Sub string
	SubAt     int
	// Flag is set if the CLI spells the subcommand as a flag.
	Flag bool
	// Help is a one-line summary, About is the description, and Examples are command lines.
	Help, About string
	Examples    []string
	// HTTP is "operationId METHOD /path?defaults", or empty if there is no route.
	HTTP  string
	Takes Takes
	// Admin is set if the operation requires the admin role, because it involves users, secrets or settings.
	Admin bool
	// Leader is set if a follower should return the leader's reply, using its local state only as a fallback.
	Leader bool
	// AwaitsRules is set if the job of an automatic co-location rule would make the operation fail, so it waits for that job.
	AwaitsRules bool
	Do          Method
	// Args are the fields of the request, see ArgsOf.
	Args []Arg
}

// Takes selects an operation's timeout.
type Takes uint8

const (
	// TakesNodes is for operations that involve only Codis nodes.
	TakesNodes Takes = iota
	// TakesServers is for operations that contact Redis servers.
	TakesServers
	// TakesKeys is for operations that scan all keys.
	TakesKeys
)

// Method is an operation's handler with its request and reply types.
type Method struct {
	// Change marks a handler that must run on the leader.
	Change bool
	// Request is the request struct. The field tags "syntax", "json" and "doc" give each argument's syntax, HTTP name and
	// description. Answer is the result type.
	Request, Answer reflect.Type
	Run             func(ctx context.Context, receiver, caller, request any) (any, error)
}

// Read defines a read-only handler.
func Read[O, C, R, A any](do func(O, context.Context, C, R) (A, error)) Method {
	return Method{Request: reflect.TypeFor[R](), Answer: reflect.TypeFor[A](), Run: func(ctx context.Context, receiver, caller, request any) (any, error) {
		return do(receiver.(O), ctx, caller.(C), request.(R))
	}}
}

// Change defines a handler that may change the cluster.
func Change[O, C, R, A any](do func(O, context.Context, C, R) (A, error)) Method {
	m := Read(do)
	m.Change = true
	return m
}

// Role returns the minimum role required for the operation.
func (op *Operation) Role() acl.Role {
	switch {
	case op.Admin:
		return acl.RoleAdmin
	case op.Do.Change:
		return acl.RoleOperate
	}
	return acl.RoleRead
}

// Words returns the operation's full name, including its subcommand.
func (op *Operation) Words() string { return strings.TrimSpace(op.Name + " " + op.Sub) }

// Grammar returns the operation's line in CODIS.HELP.
func (op *Operation) Grammar() string {
	parts := []string{op.Name}
	for _, a := range op.Args {
		parts = append(parts, a.Grammar)
	}
	if op.Sub != "" {
		parts = slices.Insert(parts, op.subIndex(), op.Sub)
	}
	return strings.ReplaceAll(strings.Join(parts, " "), "| ", "|")
}

func (op *Operation) subIndex() int { return max(op.SubAt, 1) }

// Find returns the operation of a command, and its arguments.
func Find(operations []*Operation, args []string) (*Operation, []string, error) {
	if len(args) == 0 {
		return nil, nil, Refuse("ERR", "", "empty command")
	}
	var plain *Operation
	var late []string // subcommands that follow the first argument
	named := false
	for _, op := range operations {
		if !strings.EqualFold(args[0], op.Name) {
			continue
		}
		named = true
		if op.Sub == "" {
			plain = op
		} else if at := op.subIndex(); len(args) > at && strings.EqualFold(args[at], op.Sub) {
			return op, slices.Concat(args[1:at], args[at+1:]), nil
		} else if at > 1 {
			late = append(late, op.Sub)
		}
	}
	switch {
	case plain != nil && late != nil && len(args) > 2:
		return nil, nil, unexpected(args[2], late)
	case plain != nil:
		return plain, args[1:], nil
	case !named:
		return nil, nil, Refuse("ERR", "", "unknown CODIS command '%s', try CODIS.HELP", quoteBare(args[0]))
	case len(args) == 1:
		return nil, nil, Arity(args[0])
	}
	return nil, nil, Refuse("ERR", "", "unknown subcommand '%s' of %s, try CODIS.HELP", quoteBare(args[1]), strings.ToUpper(quoteBare(args[0])))
}

// Arity returns Redis's error for a wrong number of arguments.
func Arity(name string) error {
	return Refuse("ERR", "see CODIS.HELP", "wrong number of arguments for '%s' command", strings.ToLower(strings.Replace(name, " ", "|", 1)))
}

// Read parses command arguments into a request.
func (op *Operation) Read(args []string) (any, error) {
	request := reflect.New(op.Do.Request).Elem()
	for _, a := range op.Args {
		switch {
		case a.Keyword != "":
			continue
		case len(args) == 0 && !a.optional():
			return nil, Arity(op.Words())
		case len(args) == 0 || a.optional() && op.option(args[0]) != nil:
			continue
		}
		n, err := parseArg(a.Field(request), op.before(args))
		if err != nil {
			return nil, err
		}
		args = args[n:]
	}
	for len(args) > 0 { // options may appear in any order
		a := op.option(args[0])
		if a == nil {
			return nil, op.unexpected(args[0])
		}
		if len(args) == 1 && a.Type.Kind() != reflect.Bool {
			return nil, BadArg("%s needs a value: %s", a.Keyword, strings.Trim(a.Grammar, "[]"))
		}
		n, err := parseArg(a.Field(request), args[1:])
		if err != nil {
			return nil, err
		}
		args = args[1+n:]
	}
	return request.Interface(), check(request.Interface())
}

// check rejects a request that is invalid in every cluster state.
func check(request any) error {
	if r, ok := request.(interface{ Validate() error }); ok {
		return r.Validate()
	}
	return nil
}

// before returns the arguments that precede the next option keyword. It always includes the first argument.
func (op *Operation) before(args []string) []string {
	for i := 1; i < len(args); i++ {
		if op.option(args[i]) != nil {
			return args[:i]
		}
	}
	return args
}

// option returns the option with this keyword, or nil.
func (op *Operation) option(arg string) *Arg {
	for i, a := range op.Args {
		if a.Keyword != "" && strings.EqualFold(a.Keyword, arg) {
			return &op.Args[i]
		}
	}
	return nil
}

// unexpected returns the error for an argument that is not a known option.
func (op *Operation) unexpected(arg string) error {
	var expected []string
	for _, a := range op.Args {
		if a.Keyword != "" {
			expected = append(expected, a.Keyword)
		}
	}
	if expected == nil {
		return Arity(op.Words())
	}
	return unexpected(arg, expected)
}

func unexpected(arg string, expected []string) error {
	if last := len(expected) - 1; last > 0 {
		expected = []string{strings.Join(expected[:last], ", ") + " or " + expected[last]}
	}
	return BadArg("unexpected %s, expected %s", Quote(arg), expected[0])
}

// Write formats a request as a command. It validates every argument, so none is mistaken for an option.
func (op *Operation) Write(request any) ([]string, error) {
	v := reflect.ValueOf(request)
	args := []string{op.Name}
	for _, a := range op.Args {
		field := a.Field(v)
		if field.IsZero() && (a.Keyword != "" || a.optional()) {
			continue
		}
		if a.Keyword != "" {
			args = append(args, a.Keyword)
		}
		own, err := formatArg(field)
		if err != nil {
			return nil, err
		}
		args = append(args, own...)
	}
	if op.Sub != "" {
		args = slices.Insert(args, op.subIndex(), op.Sub)
	}
	return args, check(request)
}
