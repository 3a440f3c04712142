package scripts

import (
	"fmt"

	"codis/router/resp"
)

// functionScript loads a library and calls one of its functions. It relies on a probe, in which redis and server are parameters.
const functionScript = `local codis = {} redis = setmetatable({register_function = function(name, callback) ` +
	`if type(name) == 'table' then name, callback = name.function_name, name.callback end codis[name] = callback end}, {__index = redis}) ` +
	"server = redis local library = function() %s\nend library() return codis[%q](KEYS, ARGV)"

// Libraries holds the code of each function's library, by function name.
type Libraries map[string][]byte

// ParseLibraries reads the reply to FUNCTION LIST WITHCODE, in either protocol. It returns no functions for an error.
func ParseLibraries(reply []byte) Libraries {
	all := Libraries{}
	list, _, _ := resp.ParseReply(append([]byte(nil), reply...))
	for _, library := range list.Array {
		for _, f := range field(library, "functions").Array {
			all[field(f, "name").Text()] = field(library, "library_code").Str
		}
	}
	return all
}

func field(pairs resp.Reply, name string) resp.Reply {
	for i := 0; i+1 < len(pairs.Array); i += 2 {
		if pairs.Array[i].Text() == name {
			return pairs.Array[i+1]
		}
	}
	return resp.Reply{}
}

// Script returns a script for NewRehearsal that behaves like a function's first call, or nil if there is no such function.
func (l Libraries) Script(function string) []byte {
	code, ok := l[function]
	if !ok {
		return nil
	}
	_, body := cutShebang(code)
	return fmt.Appendf(nil, functionScript, body, function) // a function's name has only letters, digits and underscores
}

// DeniedKey returns the key that a user was last denied according to the reply to ACL LOG, or nil if that denial was not for a key.
func DeniedKey(reply []byte, user string) []byte {
	log, _, _ := resp.ParseReply(append([]byte(nil), reply...))
	for _, entry := range log.Array {
		if field(entry, "username").Text() != user {
			continue
		}
		if field(entry, "reason").Text() == "key" {
			return field(entry, "object").Str
		}
		break
	}
	return nil
}
