package analysis

import (
	"slices"

	"github.com/yuin/gopher-lua/ast"
)

// value is what is known about the result of an expression. It is nil if nothing is, and otherwise one of the types below. A value that
// flows to a place where the walker loses track of it must be passed to walker.escape.
type value any

type (
	// template is a string or number, as the concatenation of its parts.
	template []part
	// integer is a constant.
	integer int
	// input is the table KEYS or ARGV.
	input partKind
	// global is a global variable, or a field of one, such as "redis.call".
	global string
	// fresh is a table that the current call has created.
	fresh struct{}
	// iteration is the result of ipairs or pairs for an input.
	iteration input
	// spread is any number of further values at the end of a list.
	spread struct {
		each value
		// whole is set if the values are all elements of an input, in order.
		whole bool
	}
	// closure is a function of the analyzed code.
	closure struct {
		*ast.FunctionExpr
		scope            *variable
		running, escaped bool
	}
)

// part is a piece of a template.
type part struct {
	kind partKind
	text string
	// index is the position in KEYS or ARGV, from 1. It is 0 for any position.
	index int
}

type partKind uint8

const (
	anyText partKind = iota
	literal
	// numeric is a number or nil, so it has no braces.
	numeric
	fromKeys
	fromArgs
)

func constant(text string) template { return template{{kind: literal, text: text}} }

func number() template { return template{{kind: numeric}} }

// literalOf returns the text of a constant string.
func literalOf(v value) (text string, ok bool) {
	t, ok := v.(template)
	if !ok || len(t) != 1 || t[0].kind != literal {
		return "", false
	}
	return t[0].text, true
}

func isNumber(v value) bool {
	_, isInteger := v.(integer)
	t, _ := v.(template)
	return isInteger || slices.Equal(t, number())
}

func concat(a, b template) template {
	if t := slices.Concat(a, b); len(t) <= maxParts {
		return t
	}
	return template{{}}
}

// isWhole reports whether a value is the result of unpack for all of KEYS or ARGV.
func isWhole(v value) bool {
	all, _ := v.(spread)
	return all.whole
}

// nth returns an element of a list of values.
func nth(list []value, i int) value {
	if len(list) > 0 && i >= len(list)-1 {
		if rest, ok := list[len(list)-1].(spread); ok {
			return rest.each
		}
	}
	if i < len(list) {
		return list[i]
	}
	return nil
}

// variable is a local variable, and with outer the scope that ends with it.
type variable struct {
	outer *variable
	// name points into the syntax tree, so it also identifies the declaration.
	name  *string
	value value
	// persistent is set if a library has declared it while it was loaded.
	persistent bool
	// ambiguous is set if the name may also refer to an outer variable.
	ambiguous bool
}

// find returns the innermost variable of a name, or nil.
func (w *walker) find(v *variable, name string) *variable {
	for n := 0; v != nil && *v.name != name; n++ {
		if v = v.outer; n > maxDepth {
			w.steps = maxSteps
		}
	}
	return v
}
