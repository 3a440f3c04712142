package admin

import (
	"context"
	"reflect"
	"slices"
	"strings"

	"codis/router/acl"
)

// Operation is the one definition of an operation. The commands of RESP, those of the
// command line, the HTTP API with its description, and CODIS.HELP follow from it.
type Operation struct {
	// Name is the first word of the command. Sub is a further word, where the command has
	// several forms. It follows Name, or the first argument if SubAt is 2.
	Name, Sub string
	SubAt     int
	// Flag says that Sub is a flag of the command line, and not a word.
	Flag bool
	// Help says in one line what it does. About has more, and Examples are command lines.
	Help, About string
	Examples    []string
	// HTTP is the operation's ID in the description of the API, the method and the path. A
	// query has defaults for arguments that a request leaves out. It is empty for what HTTP
	// has no use for.
	HTTP string
	// Takes says how long it may take.
	Takes Takes
	// Admin says that it is for admins only: it is about users, secrets or settings.
	Admin bool
	// Leader says that the leader knows more. It is asked first, and this node's own state
	// is the fallback.
	Leader bool
	// Do carries it out.
	Do Method
	// Args are the fields of the request, set by Operations.
	Args []Arg
}

// Takes says what an operation has to wait for.
type Takes uint8

const (
	// TakesNodes: only nodes take part.
	TakesNodes Takes = iota
	// TakesServers: it talks to redis-servers.
	TakesServers
	// TakesKeys: it reads all keys of redis-servers.
	TakesKeys
)

// Method is a method of Ops with its types.
type Method struct {
	// Change says that it changes the cluster, and so runs on the leader.
	Change bool
	// Request is a struct whose fields have tags. "words" is the field's part of the grammar,
	// "json" its name in HTTP, and "doc" says what it means. Answer is what it returns.
	Request, Answer reflect.Type
	run             func(ctx context.Context, o *Ops, who Caller, request any) (any, error)
}

// read defines an operation that changes nothing, and change one that may.
func read[R, A any](do func(*Ops, context.Context, Caller, R) (A, error)) Method {
	return Method{Request: reflect.TypeFor[R](), Answer: reflect.TypeFor[A](), run: func(ctx context.Context, o *Ops, who Caller, request any) (any, error) {
		return do(o, ctx, who, request.(R))
	}}
}

func change[R, A any](do func(*Ops, context.Context, Caller, R) (A, error)) Method {
	m := read(do)
	m.Change = true
	return m
}

// none is the request of an operation without arguments.
type none struct{}

// Operations returns all operations, in the order of CODIS.HELP.
func Operations() []*Operation {
	var list []*Operation
	for _, topic := range [][]Operation{infoOperations(), slotOperations(), nodeOperations(), groupOperations(), assignOperations(),
		moveOperations(), jobOperations(), fsckOperations(), settingOperations(), userOperations(), historyOperations(), requestOperations(), importOperations(), helpOperations()} {
		for _, op := range topic {
			op.Args = argsOf(op.Do.Request, nil)
			list = append(list, &op)
		}
	}
	return list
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
		words = slices.Insert(words, op.place(), op.Sub)
	}
	return strings.ReplaceAll(strings.Join(words, " "), "| ", "|")
}

// place returns the position of Sub.
func (op *Operation) place() int { return max(op.SubAt, 1) }

// Find returns the operation of a command, and its arguments.
func Find(operations []*Operation, words []string) (*Operation, []string, error) {
	if len(words) == 0 {
		return nil, nil, refuse("ERR", "", "empty command")
	}
	var plain *Operation
	var behind []string // subs that come after the first argument
	named := false
	for _, op := range operations {
		if !strings.EqualFold(words[0], op.Name) {
			continue
		}
		named = true
		if op.Sub == "" {
			plain = op
		} else if at := op.place(); len(words) > at && strings.EqualFold(words[at], op.Sub) {
			return op, slices.Concat(words[1:at], words[at+1:]), nil
		} else if at > 1 {
			behind = append(behind, op.Sub)
		}
	}
	switch {
	case plain != nil && behind != nil && len(words) > 2:
		return nil, nil, unexpected(words[2], behind)
	case plain != nil:
		return plain, words[1:], nil
	case !named:
		return nil, nil, refuse("ERR", "", "unknown CODIS command '%s', try CODIS.HELP", shown(words[0]))
	case len(words) == 1:
		return nil, nil, arity(words[0])
	}
	return nil, nil, refuse("ERR", "", "unknown subcommand '%s' of %s, try CODIS.HELP", shown(words[1]), strings.ToUpper(shown(words[0])))
}

// arity returns the error for a wrong number of arguments, in Redis's words.
func arity(name string) error {
	return refuse("ERR", "see CODIS.HELP", "wrong number of arguments for '%s' command", strings.ToLower(strings.Replace(name, " ", "|", 1)))
}

// Read makes a request of the arguments of a command.
func (op *Operation) Read(words []string) (any, error) {
	request := reflect.New(op.Do.Request).Elem()
	for _, a := range op.Args {
		switch {
		case a.Keyword != "":
			continue
		case len(words) == 0 && !a.optional():
			return nil, arity(op.Words())
		case len(words) == 0 || a.optional() && op.option(words[0]) != nil:
			continue
		}
		n, err := readWords(a.Field(request), op.before(words))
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
			return nil, badArg("%s needs a value: %s", a.Keyword, strings.Trim(a.Grammar, "[]"))
		}
		n, err := readWords(a.Field(request), words[1:])
		if err != nil {
			return nil, err
		}
		words = words[1+n:]
	}
	return request.Interface(), check(request.Interface())
}

// check refuses a request that is invalid in any state of the cluster.
func check(request any) error {
	if r, ok := request.(interface{ check() error }); ok {
		return r.check()
	}
	return nil
}

// before returns the first word, and those that follow up to the next option.
func (op *Operation) before(words []string) []string {
	for i := 1; i < len(words); i++ {
		if op.option(words[i]) != nil {
			return words[:i]
		}
	}
	return words
}

// option returns the option that begins with a word, nil for none.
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
		return arity(op.Words())
	}
	return unexpected(word, may)
}

func unexpected(word string, may []string) error {
	if last := len(may) - 1; last > 0 {
		may = []string{strings.Join(may[:last], ", ") + " or " + may[last]}
	}
	return badArg("unexpected %s, expected %s", quote(word), may[0])
}

// Write returns the command for a request. An argument that is refused is an error, so that
// none can be taken for an option.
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
		own, err := wordsOf(field)
		if err != nil {
			return nil, err
		}
		words = append(words, own...)
	}
	if op.Sub != "" {
		words = slices.Insert(words, op.place(), op.Sub)
	}
	return words, check(request)
}
