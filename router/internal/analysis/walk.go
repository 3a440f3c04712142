package analysis

import (
	"slices"
	"strconv"
	"strings"

	"github.com/yuin/gopher-lua/ast"

	"codis/router/command"
)

// walker interprets code abstractly. It visits each branch and loop once, and a function once for each call.
type walker struct {
	code  *Code
	known *command.Catalog
	entry *Entry
	scope *variable
	// changed holds the declarations of the variables that are assigned again, and the inputs that may be modified.
	changed map[any]bool
	// results collects the first value of each return statement of the current function.
	results []value
	// escaped lists the functions that may be called from anywhere, and have yet to be visited.
	escaped []*closure

	steps, depth int
	// branches counts the enclosing constructs that may be skipped.
	branches int

	isLibrary, loading bool
	registered         []registration
	// keepsTable is set if a library creates a table while it is loaded, and editsTable if a call may modify such a table.
	keepsTable, editsTable bool
}

type registration struct {
	name     string
	callback *closure
}

func (w *walker) script(chunk []ast.Stmt) {
	w.block(chunk)
	w.visitEscaped()
}

func (w *walker) library(chunk []ast.Stmt) {
	w.isLibrary, w.loading = true, true
	w.block(chunk)
	w.loading = false
	for _, r := range w.registered {
		if w.code.functions[r.name] == nil {
			w.code.functions[r.name] = new(Entry)
		}
		w.entry = w.code.functions[r.name]
		w.invoke(r.callback, []value{w.input(fromKeys), w.input(fromArgs)})
	}
	w.visitEscaped()
	w.code.Stateful = w.code.Stateful || w.keepsTable && (w.editsTable || w.code.Reflects())
}

func (w *walker) visitEscaped() {
	w.entry = w.code.shared
	first := len(w.entry.keys)
	w.branches++
	for i := 0; i < len(w.escaped); i++ {
		w.escape(w.invoke(w.escaped[i], nil))
	}
	w.entry.followWrite(first)
}

// followWrite marks the keys from the given index on as used after a write.
func (e *Entry) followWrite(first int) {
	for i := first; i < len(e.keys); i++ {
		e.keys[i].afterWrite = true
	}
}

// escape assumes the worst about what happens to values.
func (w *walker) escape(values ...value) {
	for _, v := range values {
		w.lose(v)
		switch v := v.(type) {
		case input:
			w.changed[v] = true
		case iteration:
			w.changed[input(v)] = true
		case global:
			w.code.Exposed = w.code.Exposed || v == "redis" || v == "redis.call" || v == "redis.pcall" || v == "string" || v == "math"
			w.editsTable = w.editsTable || v == "table" || editsFirstArgument(v)
		case *closure:
			if !v.escaped {
				v.escaped, w.escaped = true, append(w.escaped, v)
			}
		}
	}
}

func (w *walker) input(kind partKind) value {
	if w.changed[input(kind)] {
		return fresh{}
	}
	return input(kind)
}

func (w *walker) declare(name *string, v value) {
	if w.changed[name] {
		w.escape(v)
		v = nil
	}
	w.scope = &variable{outer: w.scope, name: name, value: v, persistent: w.loading}
}

// enter counts a step into a nested construct, and reports whether it is within the limits. The caller must call leave.
func (w *walker) enter() bool {
	if w.steps, w.depth = w.steps+1, w.depth+1; w.depth > maxDepth {
		w.steps = maxSteps
	}
	return w.steps < maxSteps
}

func (w *walker) leave() { w.depth-- }

// block visits statements, and then expressions in their scope.
func (w *walker) block(stmts []ast.Stmt, then ...ast.Expr) {
	outer := w.scope
	for _, s := range stmts {
		if w.enter() {
			w.statement(s)
		}
		w.leave()
	}
	w.list(then)
	w.scope = outer
}

func (w *walker) loop(stmts []ast.Stmt, then ...ast.Expr) {
	first := len(w.entry.keys)
	if w.block(stmts, then...); w.entry.Writes {
		w.entry.followWrite(first)
	}
}

func (w *walker) statement(stmt ast.Stmt) {
	switch outer := w.scope; s := stmt.(type) {
	case *ast.LocalAssignStmt:
		w.local(s)
	case *ast.AssignStmt:
		w.escape(w.list(s.Rhs)...)
		for _, target := range s.Lhs {
			w.assign(target)
		}
	case *ast.FuncDefStmt:
		if s.Name.Func != nil {
			w.assign(s.Name.Func)
		} else {
			w.edit(w.expr(s.Name.Receiver))
			w.declare(&implicit[0], nil)
		}
		w.escape(w.expr(s.Func))
		w.scope = outer
	case *ast.FuncCallStmt:
		w.expr(s.Expr)
	case *ast.DoBlockStmt:
		w.block(s.Stmts)
	case *ast.WhileStmt:
		w.expr(s.Condition)
		w.loop(s.Stmts)
	case *ast.RepeatStmt:
		w.loop(s.Stmts, s.Condition)
	case *ast.IfStmt:
		w.expr(s.Condition)
		w.branches++
		w.block(s.Then)
		w.block(s.Else)
		w.branches--
	case *ast.NumberForStmt:
		w.list([]ast.Expr{s.Init, s.Limit, s.Step})
		w.declare(&s.Name, number())
		w.loop(s.Stmts)
		w.scope = outer
	case *ast.GenericForStmt:
		w.forEach(s)
		w.scope = outer
	case *ast.ReturnStmt:
		values := w.list(s.Exprs)
		w.results = append(w.results, nth(values, 0))
		w.escape(values[min(1, len(values)):]...)
		if len(s.Exprs) == 1 {
			if _, isCall := s.Exprs[0].(*ast.FuncCallExpr); isCall && nth(values, 0) == value(fresh{}) {
				w.code.TailCall = max(w.code.TailCall, s.Line())
			}
		}
	case *ast.BreakStmt:
	default:
		w.steps = maxSteps
	}
}

// implicit names the variables that methods and variadic functions have without declaring them.
var implicit = [...]string{"self", "arg"}

func (w *walker) local(s *ast.LocalAssignStmt) {
	outer, values := w.scope, w.list(s.Exprs)
	for i := range s.Names {
		v := nth(values, i)
		if len(values) == 1 && isWhole(values[0]) {
			v = template{{kind: v.(template)[0].kind, index: i + 1}}
		}
		w.declare(&s.Names[i], v)
	}
	// The parser returns the same tree for "local function f", which can call itself, as for "local f = function".
	if f, ok := nth(values, 0).(*closure); ok && len(s.Names) == 1 && s.Exprs[0] == ast.Expr(f.FunctionExpr) {
		self := *w.scope
		self.ambiguous, f.scope = w.find(outer, s.Names[0]) != nil || isBuiltin(s.Names[0]), &self
	}
}

func (w *walker) forEach(s *ast.GenericForStmt) {
	values := w.list(s.Exprs)
	var each []value
	if over, ok := values[0].(iteration); ok && len(s.Exprs) == 1 {
		each = []value{number(), template{{kind: partKind(over)}}}
	} else {
		w.escape(values...)
	}
	for i := range s.Names {
		w.declare(&s.Names[i], nth(each, i))
	}
	w.loop(s.Stmts)
}

func (w *walker) assign(target ast.Expr) {
	switch t := target.(type) {
	case *ast.AttrGetExpr:
		w.edit(w.expr(t.Object))
		w.escape(w.expr(t.Key))
	case *ast.IdentExpr:
		if v := w.find(w.scope, t.Value); v != nil && !v.ambiguous {
			w.changed[v.name] = true
			w.code.Stateful = w.code.Stateful || v.persistent && !w.loading
		} else {
			w.code.Exposed, w.code.Stateful = true, true
		}
	}
}

// edit notes that a table is modified.
func (w *walker) edit(table value) {
	switch w.escape(table); table.(type) {
	case fresh, input:
	case global:
		w.code.Exposed = true
	default:
		w.editsTable = w.editsTable || !w.loading
	}
}

// list evaluates expressions, of which the last may have any number of values.
func (w *walker) list(exprs []ast.Expr) (values []value) {
	for i, e := range exprs {
		call, isCall := e.(*ast.FuncCallExpr)
		_, isVariadic := e.(*ast.Comma3Expr)
		switch last := i == len(exprs)-1; {
		case last && isCall && !call.AdjustRet:
			values = append(values, w.call(call)...)
		case last && isVariadic:
			values = append(values, spread{})
		default:
			values = append(values, w.expr(e))
		}
	}
	return values
}

func (w *walker) expr(expr ast.Expr) value {
	defer w.leave()
	if !w.enter() {
		return nil
	}
	switch e := expr.(type) {
	case *ast.StringExpr:
		w.noteConstant(e.Value)
		return constant(e.Value)
	case *ast.NumberExpr:
		if n, err := strconv.ParseInt(e.Value, 10, 20); err == nil { // servers differ in how they format larger ones
			return integer(n)
		}
		return number()
	case *ast.IdentExpr:
		return w.lookUp(e.Value)
	case *ast.AttrGetExpr:
		return w.field(e)
	case *ast.FuncCallExpr:
		return nth(w.call(e), 0)
	case *ast.FunctionExpr:
		return &closure{FunctionExpr: e, scope: w.scope}
	case *ast.TableExpr:
		for _, f := range e.Fields {
			w.escape(w.expr(f.Key))
			w.escape(w.list([]ast.Expr{f.Value})...)
		}
		if w.keepsTable = w.keepsTable || w.loading; !w.loading {
			return fresh{}
		}
	case *ast.StringConcatOpExpr:
		return concat(textOf(w.expr(e.Lhs)), textOf(w.expr(e.Rhs)))
	case *ast.LogicalOpExpr:
		a := w.expr(e.Lhs)
		w.branches++
		b := w.expr(e.Rhs)
		w.branches--
		if w.escape(a, b); isNumber(a) && isNumber(b) {
			return number()
		}
	case *ast.RelationalOpExpr:
		w.list([]ast.Expr{e.Lhs, e.Rhs})
	case *ast.UnaryNotOpExpr:
		w.expr(e.Expr)
	case *ast.ArithmeticOpExpr:
		w.list([]ast.Expr{e.Lhs, e.Rhs})
		return number()
	case *ast.UnaryMinusOpExpr:
		w.expr(e.Expr)
		return number()
	case *ast.UnaryLenOpExpr:
		w.expr(e.Expr)
		return number()
	}
	return nil
}

func textOf(v value) template {
	switch v := v.(type) {
	case template:
		return v
	case integer:
		return constant(strconv.Itoa(int(v)))
	}
	return template{{}}
}

func (w *walker) noteConstant(text string) {
	const maxName = 64
	if len(text) > maxName {
		return
	}
	if cmd := w.known.Find([][]byte{[]byte(text)}); cmd != nil {
		w.code.Names[text], w.code.namesPubSub = cmd, w.code.namesPubSub || cmd.Name == "pubsub"
	}
	if slices.Contains([]string{"select", "move", "db", "swapdb", "flushall"}, strings.ToLower(text)) {
		w.code.namesDatabase = true
	}
}

func (w *walker) lookUp(name string) value {
	if v := w.find(w.scope, name); v != nil {
		if v.ambiguous {
			w.steps = maxSteps
		}
		return v.value
	}
	w.code.globals[name] = true
	switch name {
	case "KEYS", "ARGV":
		w.code.Stateful = w.code.Stateful || w.isLibrary // a script has these, but a function does not
		if name == "KEYS" {
			return w.input(fromKeys)
		}
		return w.input(fromArgs)
	case "server":
		return global("redis")
	case "setmetatable", "getmetatable", "newproxy", "debug": // a metatable can redefine any operator
		w.code.Exposed, w.editsTable = true, true
	}
	w.code.Exposed = w.code.Exposed || slices.Contains(reflective, name)
	return global(name)
}

func (w *walker) field(e *ast.AttrGetExpr) value {
	object := w.expr(e.Object)
	if name, ok := e.Key.(*ast.StringExpr); ok {
		if table, ok := object.(global); ok {
			w.code.globals[string(table)+"."+name.Value] = true
			w.code.UsesMoreAPI = w.code.UsesMoreAPI || table == "redis" && name.Value != "call" && name.Value != "pcall"
			return table + "." + global(name.Value)
		}
		return nil
	}
	index, _ := w.expr(e.Key).(integer)
	if table, ok := object.(input); ok {
		if partKind(table) == fromKeys {
			w.code.Declared = max(w.code.Declared, int(index))
		}
		return template{{kind: partKind(table), index: int(index)}}
	}
	w.escape(object)
	return nil
}
