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
	// Sub is an optional subcommand. It follows Name, or the first argument if SubAt is 2.
	Name, Sub string
	SubAt     int
	// Flag makes Sub a flag in the CLI.
	Flag bool
	// Help is a one-line summary, About is the description, and Examples are command lines.
	Help, About string
	Examples    []string
	// HTTP is "operationId METHOD /path?defaults", or empty if there is no route.
	HTTP  string
	Takes Takes
	// Admin requires the admin role, for users, secrets or settings.
	Admin bool
	// Leader prefers the leader's reply, and falls back to the local state.
	Leader bool
	Do     Method
	// Args are the fields of the request, see ArgsOf.
	Args []Arg
}

// Takes selects an operation's timeout.
type Takes uint8

const (
	// TakesNodes: only nodes take part.
	TakesNodes Takes = iota
	// TakesServers: it talks to redis-servers.
	TakesServers
	// TakesKeys: it reads all keys of redis-servers.
	TakesKeys
)

// Method is an operation's handler with its request and reply types.
type Method struct {
	// Change marks a handler that must run on the leader.
	Change bool
	// Request is a struct whose fields have tags. "words" is the field's part of the grammar,
	// "json" its name in HTTP, and "doc" says what it means. Answer is what it returns.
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

// Role returns the least role that may use the operation.
func (op *Operation) Role() acl.Role {
	switch {
	case op.Admin:
		return acl.RoleAdmin
	case op.Do.Change:
		return acl.RoleOperate
	}
	return acl.RoleRead
}

// Words returns the operation's name.
func (op *Operation) Words() string { return strings.TrimSpace(op.Name + " " + op.Sub) }

// Grammar returns the operation's line in CODIS.HELP.
func (op *Operation) Grammar() string {
	words := []string{op.Name}
	for _, a := range op.Args {
		words = append(words, a.Grammar)
	}
	if op.Sub != "" {
		words = slices.Insert(words, op.subIndex(), op.Sub)
	}
	return strings.ReplaceAll(strings.Join(words, " "), "| ", "|")
}

func (op *Operation) subIndex() int { return max(op.SubAt, 1) }

// Find returns the operation of a command, and its arguments.
func Find(operations []*Operation, words []string) (*Operation, []string, error) {
	if len(words) == 0 {
		return nil, nil, Refuse("ERR", "", "empty command")
	}
	var plain *Operation
	var late []string // subs that come after the first argument
	named := false
	for _, op := range operations {
		if !strings.EqualFold(words[0], op.Name) {
			continue
		}
		named = true
		if op.Sub == "" {
			plain = op
		} else if at := op.subIndex(); len(words) > at && strings.EqualFold(words[at], op.Sub) {
			return op, slices.Concat(words[1:at], words[at+1:]), nil
		} else if at > 1 {
			late = append(late, op.Sub)
		}
	}
	switch {
	case plain != nil && late != nil && len(words) > 2:
		return nil, nil, unexpected(words[2], late)
	case plain != nil:
		return plain, words[1:], nil
	case !named:
		return nil, nil, Refuse("ERR", "", "unknown CODIS command '%s', try CODIS.HELP", shown(words[0]))
	case len(words) == 1:
		return nil, nil, Arity(words[0])
	}
	return nil, nil, Refuse("ERR", "", "unknown subcommand '%s' of %s, try CODIS.HELP", shown(words[1]), strings.ToUpper(shown(words[0])))
}

// Arity returns Redis's error for a wrong number of arguments.
func Arity(name string) error {
	return Refuse("ERR", "see CODIS.HELP", "wrong number of arguments for '%s' command", strings.ToLower(strings.Replace(name, " ", "|", 1)))
}

// Read parses command arguments into a request.
func (op *Operation) Read(words []string) (any, error) {
	request := reflect.New(op.Do.Request).Elem()
	for _, a := range op.Args {
		switch {
		case a.Keyword != "":
			continue
		case len(words) == 0 && !a.optional():
			return nil, Arity(op.Words())
		case len(words) == 0 || a.optional() && op.option(words[0]) != nil:
			continue
		}
		n, err := parseArg(a.Field(request), op.before(words))
		if err != nil {
			return nil, err
		}
		words = words[n:]
	}
	for len(words) > 0 { // options come in any order
		a := op.option(words[0])
		if a == nil {
			return nil, op.unexpected(words[0])
		}
		if len(words) == 1 && a.Type.Kind() != reflect.Bool {
			return nil, BadArg("%s needs a value: %s", a.Keyword, strings.Trim(a.Grammar, "[]"))
		}
		n, err := parseArg(a.Field(request), words[1:])
		if err != nil {
			return nil, err
		}
		words = words[1+n:]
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

// before returns the arguments up to the next option, and at least one.
func (op *Operation) before(words []string) []string {
	for i := 1; i < len(words); i++ {
		if op.option(words[i]) != nil {
			return words[:i]
		}
	}
	return words
}

// option returns the option with this keyword, or nil.
func (op *Operation) option(word string) *Arg {
	for i, a := range op.Args {
		if a.Keyword != "" && strings.EqualFold(a.Keyword, word) {
			return &op.Args[i]
		}
	}
	return nil
}

// unexpected returns the error for a word that is no option.
func (op *Operation) unexpected(word string) error {
	var may []string
	for _, a := range op.Args {
		if a.Keyword != "" {
			may = append(may, a.Keyword)
		}
	}
	if may == nil {
		return Arity(op.Words())
	}
	return unexpected(word, may)
}

func unexpected(word string, may []string) error {
	if last := len(may) - 1; last > 0 {
		may = []string{strings.Join(may[:last], ", ") + " or " + may[last]}
	}
	return BadArg("unexpected %s, expected %s", Quote(word), may[0])
}

// Write formats a request as a command. It validates every argument, so none is mistaken for an option.
func (op *Operation) Write(request any) ([]string, error) {
	v := reflect.ValueOf(request)
	words := []string{op.Name}
	for _, a := range op.Args {
		field := a.Field(v)
		if field.IsZero() && (a.Keyword != "" || a.optional()) {
			continue
		}
		if a.Keyword != "" {
			words = append(words, a.Keyword)
		}
		own, err := formatArg(field)
		if err != nil {
			return nil, err
		}
		words = append(words, own...)
	}
	if op.Sub != "" {
		words = slices.Insert(words, op.subIndex(), op.Sub)
	}
	return words, check(request)
}
