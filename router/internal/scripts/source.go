package scripts

import (
	"bytes"

	"codis/router/command"
	"codis/router/internal/analysis"
	"codis/router/resp"
)

// Source is a script or a function library, with everything that is derived from its text. It belongs to one event loop.
type Source struct {
	// Text is nil if it is unknown.
	Text []byte
	SHA  string
	Code *analysis.Code
	// Compiled is the server's reply to CompileRequest, or empty.
	Compiled Compiled

	isLibrary bool
	known     *command.Catalog
	wrappers  map[Form]*Wrapper
}

// NewScript analyzes a script. known supplies the key positions of commands.
func NewScript(text []byte, known *command.Catalog) *Source {
	return &Source{Text: bytes.Clone(text), SHA: SHA(text), Code: analysis.Script(text, known), known: known}
}

// NewLibrary is like NewScript for a function library.
func NewLibrary(text []byte, known *command.Catalog) *Source {
	return &Source{Text: bytes.Clone(text), Code: analysis.Library(text, known), known: known, isLibrary: true}
}

// Wrapper returns the source's wrapper of a form.
func (s *Source) Wrapper(f Form) *Wrapper {
	if !f.Cached {
		return newWrapper(s, f)
	}
	if s.wrappers == nil {
		s.wrappers = map[Form]*Wrapper{}
	}
	if s.wrappers[f] == nil {
		s.wrappers[f] = newWrapper(s, f)
	}
	return s.wrappers[f]
}

// Compiled is the reply to CompileRequest.
type Compiled string

const (
	SyntaxError Compiled = ":0\r\n"
	// Unwrappable means that the code compiles only by itself, for example because of Lua's limit on local variables.
	Unwrappable Compiled = ":1\r\n"
	Compiles    Compiled = ":2\r\n"
)

// CompileRequest returns a command that tests whether the code and its wrapper compile. It leaves neither in the server's cache.
func (s *Source) CompileRequest() []byte {
	_, body := analysis.CutShebang(s.Text)
	const test = "return loadstring(ARGV[1]) and (loadstring(ARGV[2] .. ARGV[1] .. '\\nend') and 2 or 1) or 0"
	return resp.AppendCommandStrings(nil, "EVAL", test, "0", string(body), scriptHead("server"))
}

// scriptHead starts the function that a wrapper makes of the code. Its parameters hide the global variables of the same names.
// Using "..." keeps Lua 5.1 from building the table arg in each call.
func scriptHead(alias string) string {
	return "local script=function(redis," + alias + ",KEYS,ARGV,pcall,xpcall,coroutine,_G,loadstring,load,getfenv,...) do local _=... end "
}
