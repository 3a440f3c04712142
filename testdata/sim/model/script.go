package model

import (
	"crypto/sha1"
	"encoding/hex"
	"fmt"
	"strings"

	lua "github.com/yuin/gopher-lua"

	"codis/router/resp"
)

// interpreter runs the control plane's own Lua scripts.
type interpreter struct {
	lua      *lua.LState
	compiled map[string]*lua.LFunction
	caller   *client
}

func (s *Server) startLua() {
	l := lua.NewState(lua.Options{CallStackSize: 16, RegistrySize: 256, RegistryMaxSize: 1 << 16, SkipOpenLibs: true})
	for _, open := range []lua.LGFunction{lua.OpenBase, lua.OpenString, lua.OpenTable} {
		open(l)
	}
	call := func(protected bool) lua.LGFunction {
		return func(l *lua.LState) int {
			args := make([]string, l.GetTop())
			for i := range args {
				args[i] = l.Get(i + 1).String()
			}
			reply, _, _ := resp.ParseReply(s.call(s.caller, args))
			if reply.Err() != nil && !protected {
				l.Error(toLua(l, reply), 0)
			}
			l.Push(toLua(l, reply))
			return 1
		}
	}
	l.SetGlobal("redis", l.SetFuncs(l.NewTable(), map[string]lua.LGFunction{"call": call(false), "pcall": call(true), "sha1hex": sha1Hex}))
	l.SetGlobal("cmsgpack", l.SetFuncs(l.NewTable(), map[string]lua.LGFunction{"pack": pack}))
	s.lua, s.compiled = l, map[string]*lua.LFunction{}
}

func sha1Hex(l *lua.LState) int {
	sum := sha1.Sum([]byte(l.CheckString(1)))
	l.Push(lua.LString(hex.EncodeToString(sum[:])))
	return 1
}

// pack encodes plain values. It is not MessagePack, because the result is only hashed.
func pack(l *lua.LState) int {
	var text strings.Builder
	for i := range l.GetTop() {
		fmt.Fprintf(&text, "%q", l.Get(i+1).String())
	}
	l.Push(lua.LString(text.String()))
	return 1
}

func (s *Server) eval(c *client, args []string) []byte {
	if s.lua == nil {
		s.startLua()
	}
	l, script, keys := s.lua, args[0], 2+number(args[1])
	if s.compiled[script] == nil {
		f, err := l.LoadString(script)
		if err != nil {
			return errorf("ERR Error compiling script")
		}
		s.compiled[script] = f
	}
	for name, values := range map[string][]string{"KEYS": args[2:keys], "ARGV": args[keys:]} {
		table := l.CreateTable(len(values), 0)
		for _, value := range values {
			table.Append(lua.LString(value))
		}
		l.SetGlobal(name, table)
	}
	s.caller = c
	defer l.SetTop(0)
	if err := l.CallByParam(lua.P{Fn: s.compiled[script], NRet: 1, Protect: true}); err != nil {
		if raised, isReply := err.(*lua.ApiError).Object.(*lua.LTable); isReply {
			return fromLua(raised)
		}
		return s.unknown("EVAL", append(args, err.Error()))
	}
	return fromLua(l.Get(-1))
}

func toLua(l *lua.LState, r resp.Reply) lua.LValue {
	switch {
	case r.IsNil():
		return lua.LFalse
	case r.Kind == resp.KindInteger:
		return lua.LNumber(r.Int)
	case r.Kind == resp.KindBulk:
		return lua.LString(r.Str)
	}
	table, field := l.NewTable(), "ok"
	if r.Err() != nil {
		field = "err"
	}
	table.RawSetString(field, lua.LString(r.Str))
	return table
}

func fromLua(value lua.LValue) []byte {
	switch v := value.(type) {
	case lua.LNumber:
		return integer(int64(v))
	case lua.LString:
		return bulk(string(v))
	case *lua.LTable:
		if text, failed := v.RawGetString("err").(lua.LString); failed {
			return errorf("%s", text)
		}
		return fmt.Appendf(nil, "+%s\r\n", v.RawGetString("ok"))
	}
	return null
}
