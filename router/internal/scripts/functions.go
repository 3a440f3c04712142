package scripts

import (
	"bytes"
	"fmt"
	"strconv"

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

// Denial is an entry of ACL LOG. The zero value is none.
type Denial struct {
	// Object is a key if IsKey is set, and otherwise a command or channel.
	Object []byte
	IsKey  bool
	count  int64
	age    float64
}

// LastDenial returns a user's latest entry in the reply to ACL LOG.
func LastDenial(reply []byte, user string) Denial {
	log, _, _ := resp.ParseReply(append([]byte(nil), reply...))
	for _, entry := range log.Array {
		if field(entry, "username").Text() == user {
			age, _ := strconv.ParseFloat(field(entry, "age-seconds").Text(), 64)
			return Denial{field(entry, "object").Str, field(entry, "reason").Text() == "key", field(entry, "count").Int, age}
		}
	}
	return Denial{}
}

// Follows reports whether there has been a denial since an earlier call of LastDenial. A repeat updates its entry, or replaces one that is
// a minute old.
func (d Denial) Follows(earlier Denial) bool {
	return d.count > 0 && (!bytes.Equal(d.Object, earlier.Object) || d.count != earlier.count || d.age < earlier.age)
}
