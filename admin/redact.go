package admin

import (
	"reflect"
	"slices"
	"strings"

	"codis/raftstore/topology"
	"codis/router/acl"
	"codis/router/usertext"
)

// redactor hides the key names that a caller may not read. Every result and error of an operation passes through it, so handlers
// can ignore the caller's key patterns. It recognizes keys in the JSON fields "key" and "key_prefix", requests in "args", and keys
// quoted in messages (see usertext.Redact).
type redactor struct {
	user *acl.User
	// args are the caller's own arguments.
	args []string
	// failed is set when redacting an error, whose message may quote only part of an argument.
	failed bool
	// rules are the co-location rules. An operator's prefixes are configuration, and so are visible to the read role.
	rules []topology.Rule
}

// visible reports whether the caller may read a key, or already knows its name.
func (r redactor) visible(name string) bool {
	return r.user.MayRead(name) || slices.ContainsFunc(r.args, func(arg string) bool { return arg == name || r.failed && strings.Contains(arg, name) }) ||
		slices.ContainsFunc(r.rules, func(rule topology.Rule) bool { return rule.Auto == nil && slices.Contains(rule.Prefixes, name) })
}

// apply returns a redacted copy of a handler's results.
func (r redactor) apply(op *Operation, result any, err error) (any, error) {
	if r.user.MayReadAll() {
		return result, err
	}
	if r.failed = err != nil; r.failed {
		return nil, r.copy(reflect.ValueOf(codedError(err)), "").Interface().(error)
	}
	if op.Name == "CODIS.HELP" || op.Name == "CODIS.EXPORT" { // these contain no key names, and must stay intact
		return result, nil
	}
	return r.copy(reflect.ValueOf(result), "").Interface(), nil
}

// copy returns a redacted copy of a value, which may share memory with the cluster state. field is its JSON name.
func (r redactor) copy(v reflect.Value, field string) reflect.Value {
	out := reflect.New(v.Type()).Elem()
	out.Set(v)
	if v.IsZero() {
		return out
	}
	switch v.Kind() {
	case reflect.String:
		if field != "key" && field != "key_prefix" {
			out.SetString(usertext.Redact(v.String(), r.visible))
		} else if !r.visible(v.String()) {
			out.SetString(usertext.Hidden)
		}
	case reflect.Pointer:
		out.Set(r.copy(v.Elem(), field).Addr())
	case reflect.Interface:
		out.Set(r.copy(v.Elem(), field))
	case reflect.Struct:
		for i := range v.NumField() {
			if f := v.Type().Field(i); f.IsExported() {
				name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
				out.Field(i).Set(r.copy(v.Field(i), name))
			}
		}
	case reflect.Map:
		out.Set(reflect.MakeMap(v.Type()))
		for key, value := range v.Seq2() {
			out.SetMapIndex(key, r.copy(value, field))
		}
	case reflect.Slice:
		var args []string
		if t := reflect.TypeOf(args); v.CanConvert(t) {
			args = v.Convert(t).Interface().([]string)
		}
		switch {
		case field == "args" && args != nil:
			out.Set(reflect.ValueOf(r.user.RedactRequest(args)))
		case len(args) > 0 && strings.HasPrefix(args[0], "CODIS.") && !strings.Contains(args[0], " "):
			out.Set(reflect.ValueOf(usertext.RedactCommand(args, r.visible)))
		default:
			out.Set(reflect.MakeSlice(v.Type(), v.Len(), v.Len()))
			for i := range v.Len() {
				out.Index(i).Set(r.copy(v.Index(i), field))
			}
		}
	}
	return out
}
