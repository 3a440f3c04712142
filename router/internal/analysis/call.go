package analysis

import (
	"slices"
	"strings"

	"github.com/yuin/gopher-lua/ast"

	"codis/router/command"
)

// isBuiltin reports whether a name is that of a predefined variable.
func isBuiltin(name string) bool {
	return slices.Contains(reflective, name) || slices.Contains(strings.Fields(`redis server KEYS ARGV pcall xpcall coroutine table string math
		bit struct os cjson cmsgpack rawset rawget setmetatable getmetatable newproxy debug assert error select unpack next pairs ipairs tostring tonumber type`), name)
}

func editsFirstArgument(f global) bool {
	return f == "rawset" || f == "table.insert" || f == "table.remove" || f == "table.sort"
}

// call returns the results of a function call.
func (w *walker) call(e *ast.FuncCallExpr) []value {
	defer w.leave()
	if !w.enter() {
		return []value{spread{}}
	}
	if e.Func == nil {
		w.escape(w.expr(e.Receiver))
		return w.apply(nil, w.list(e.Args))
	}
	f := w.expr(e.Func)
	if name, _ := f.(global); name == "redis.register_function" && w.loading {
		w.register(e.Args)
		return []value{spread{}}
	}
	return w.apply(f, w.list(e.Args))
}

func (w *walker) apply(f value, args []value) []value {
	switch f := f.(type) {
	case *closure:
		if !f.running {
			return []value{w.invoke(f, args), spread{}}
		}
	case global:
		if results := w.builtin(f, args); results != nil {
			return results
		}
	}
	w.escape(append(args, f)...)
	w.code.Stateful = w.code.Stateful || w.loading // it may create a table or closure that is kept
	return []value{spread{}}
}

// invoke visits a function with the given arguments, and returns its first result.
func (w *walker) invoke(f *closure, args []value) value {
	scope, results := w.scope, w.results
	w.scope, w.results, f.running = f.scope, nil, true
	defer func() { w.scope, w.results, f.running = scope, results, false }()
	for i := range f.ParList.Names {
		w.declare(&f.ParList.Names[i], nth(args, i))
	}
	if f.ParList.HasVargs {
		w.escape(args[min(len(f.ParList.Names), len(args)):]...)
		w.declare(&implicit[1], nil)
	}
	if w.block(f.Stmts); len(w.results) == 1 {
		if _, always := f.Stmts[len(f.Stmts)-1].(*ast.ReturnStmt); always {
			return w.results[0]
		}
	}
	w.escape(w.results...)
	return nil
}

// builtin returns the results of a predefined function, or nil if it is not modelled.
func (w *walker) builtin(f global, args []value) []value {
	first := nth(args, 0)
	table, isInput := first.(input)
	switch {
	case f == "redis.call", f == "redis.pcall":
		w.command(args)
		return []value{fresh{}}
	case f == "pcall" && len(args) > 0:
		w.escape(w.apply(first, args[1:])...)
		return []value{spread{}}
	case (f == "ipairs" || f == "pairs") && isInput:
		return []value{iteration(table), table, nil}
	case f == "unpack" && isInput:
		return []value{spread{each: template{{kind: partKind(table)}}, whole: len(args) == 1}}
	case f == "tonumber", f == "table.getn", f == "math.floor", f == "math.ceil", f == "math.min", f == "math.max", f == "math.abs":
		return []value{number()}
	case f == "tostring":
		w.lose(first)
		return []value{toString(first)}
	case f == "string.format":
		for _, arg := range args {
			w.lose(arg)
		}
		return []value{format(args)}
	case f == "cjson.decode":
		return []value{fresh{}}
	case f == "cmsgpack.unpack":
		return []value{spread{each: fresh{}}}
	case f == "type", f == "table.concat", f == "cjson.encode", f == "cmsgpack.pack", f == "redis.log":
		return []value{nil}
	case editsFirstArgument(f):
		w.edit(first)
		w.escape(args...)
		return []value{spread{}}
	}
	return nil
}

// toString models tostring, which turns a missing element of KEYS or ARGV into "nil".
func toString(v value) template {
	t := textOf(v)
	if len(t) == 1 && t[0].kind >= fromKeys && t[0].index == 0 {
		return template{{}}
	}
	return concat(constant(""), t)
}

// format models string.format up to its first directive. %s would truncate at a zero byte.
func format(args []value) template {
	layout, _ := literalOf(nth(args, 0))
	head, _, _ := strings.Cut(layout, "%")
	return concat(constant(head), template{{}})
}

// register handles both forms of redis.register_function.
func (w *walker) register(args []ast.Expr) {
	if table, ok := slices.Concat(args, []ast.Expr{nil})[0].(*ast.TableExpr); ok {
		args = make([]ast.Expr, 2)
		for _, f := range table.Fields {
			switch key, ok := literalOf(w.expr(f.Key)); {
			case key == "function_name":
				args[0] = f.Value
			case key == "callback":
				args[1] = f.Value
			case !ok || key != "flags" && key != "description":
				w.steps = maxSteps
			default:
				keeps := w.keepsTable
				w.expr(f.Value)
				w.keepsTable = keeps
			}
		}
	}
	values := w.list(args)
	name, named := literalOf(nth(values, 0))
	if callback, ok := nth(values, 1).(*closure); ok && named {
		w.registered = append(w.registered, registration{strings.ToLower(name), callback})
	} else {
		w.escape(values...)
	}
}

// command records the keys of a redis.call.
func (w *walker) command(args []value) {
	e, request := w.entry, make([][]byte, max(len(args), 1))
	for i, arg := range args {
		text, _ := literalOf(textOf(arg))
		request[i] = []byte(text)
	}
	cmd := w.known.Find(request)
	if cmd != nil {
		w.code.Calls[string(request[0])]++
	}
	keys, ok := keysOf(cmd, args, request)
	if !ok {
		keys, w.code.Computed = []value{nil}, w.code.Computed || cmd == nil
		for _, arg := range args {
			w.lose(arg)
		}
	}
	for _, key := range keys {
		e.keys = append(e.keys, access{textOf(key), w.branches == 0, e.Writes})
	}
	e.Writes, e.ChangesData = e.Writes || cmd == nil || !IsRead(cmd), e.ChangesData || cmd == nil || !keepsData(cmd)
}

// keysOf returns the arguments that are keys. request has the constant arguments, and "" for the others.
func keysOf(cmd *command.Command, args []value, request [][]byte) (keys []value, ok bool) {
	if cmd == nil || cmd.Subs != nil || IsSpecial(cmd) || cmd.Name == "migrate" {
		return nil, false
	}
	_, open := args[len(args)-1].(spread)
	switch movable := cmd.Flags.Has(command.FlagMovableKeys); {
	case !cmd.HasKeys():
		return nil, true
	case cmd.Key != 0:
		return []value{nth(args, cmd.Key)}, true
	case open && cmd.Policy == command.PolicySplit:
		for i := cmd.First; i < len(args)+cmd.Step-1; i += cmd.Step {
			keys = append(keys, nth(args, i))
		}
		return keys, true
	case open, !cmd.CheckArity(len(args)), movable && cmd.Flags.Has(command.FlagLearned):
		return nil, false
	}
	for at := range cmd.Options(request) {
		if len(request[at]) == 0 { // it may be an option that takes a key
			return nil, false
		}
	}
	positions, err := cmd.AppendKeys(nil, request)
	for _, at := range positions {
		keys = append(keys, args[at])
	}
	return keys, err == nil
}
