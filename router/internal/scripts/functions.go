package scripts

import (
	"bytes"
	"strconv"
	"strings"

	"codis/router/resp"
)

// Function is a function on a server.
type Function struct {
	Name string
	// Shebang gives a script the function's flags.
	Shebang string
	// Library is the code that registers it.
	Library []byte
}

// ParseFunctions reads the reply to FUNCTION LIST WITHCODE, in either protocol.
func ParseFunctions(reply []byte) (all []Function) {
	list, _, _ := resp.ParseReply(bytes.Clone(reply))
	for _, library := range list.Array {
		for _, f := range field(library, "functions").Array {
			shebang := "#!lua flags=" + strings.Join(field(f, "flags").Strings(), ",")
			all = append(all, Function{field(f, "name").Text(), shebang, field(library, "library_code").Str})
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

// Denial is an entry of ACL LOG.
type Denial struct {
	// Object is a key if IsKey is set, and otherwise a command or channel.
	Object []byte
	IsKey  bool
	count  int64
	age    float64
}

// Denials returns a user's entries in the reply to ACL LOG, the latest first.
func Denials(reply []byte, user string) (all []Denial) {
	log, _, _ := resp.ParseReply(bytes.Clone(reply))
	for _, entry := range log.Array {
		if field(entry, "username").Text() == user {
			age, _ := strconv.ParseFloat(field(entry, "age-seconds").Text(), 64)
			all = append(all, Denial{field(entry, "object").Str, field(entry, "reason").Text() == "key", field(entry, "count").Int, age})
		}
	}
	return all
}

// Equal reports whether an entry is unchanged since an earlier ACL LOG. A repeat updates its entry, or replaces one that is a minute old.
func (d Denial) Equal(earlier Denial) bool {
	return bytes.Equal(d.Object, earlier.Object) && d.count == earlier.count && d.age >= earlier.age
}
