package admin

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"codis/router/resp"
)

// An answer is one value for all ways in. JSON goes by its json tags. RESP writes a list as
// an array, and a struct as an array of its fields. A struct that embeds named is written
// as names and values in turn, so that fields can be added. Its names are those of JSON
// with dashes, or the tag resp. The tag resp:"-" leaves a field out.

type named struct{}

func (named) pairs() {}

// isNamed says whether answers of a type are written so.
func isNamed(t reflect.Type) bool { return t.Implements(reflect.TypeFor[interface{ pairs() }]()) }

// replier is an answer that RESP writes as another value.
type replier interface{ reply() any }

// simple is a text that RESP writes as a status.
type simple string

// List is a list that JSON writes as [] when it is empty.
type List[T any] []T

// MarshalJSON implements json.Marshaler.
func (l List[T]) MarshalJSON() ([]byte, error) {
	if len(l) == 0 {
		return []byte("[]"), nil
	}
	return json.Marshal([]T(l))
}

// Text is a text that is null in JSON when it is empty.
type Text string

// MarshalJSON implements json.Marshaler.
func (t Text) MarshalJSON() ([]byte, error) {
	if t == "" {
		return []byte("null"), nil
	}
	return json.Marshal(string(t))
}

// orNull returns nil for the zero value.
func orNull[T comparable](v T) *T {
	var zero T
	if v == zero {
		return nil
	}
	return &v
}

// known returns nil for a number below 0.
func known[T int | int64](n T) *int64 {
	if n < 0 {
		return nil
	}
	number := int64(n)
	return &number
}

// appendReply writes an answer as a RESP reply.
func appendReply(dst []byte, answer any) []byte { return appendValue(dst, reflect.ValueOf(answer)) }

func appendValue(dst []byte, v reflect.Value) []byte {
	if !v.IsValid() || v.Kind() == reflect.Pointer && v.IsNil() {
		return resp.AppendNil(dst)
	}
	switch value := v.Interface().(type) {
	case replier:
		return appendReply(dst, value.reply())
	case simple:
		return resp.AppendSimple(dst, string(value))
	case []byte:
		return resp.AppendBulk(dst, value)
	}
	switch v.Kind() {
	case reflect.Pointer:
		return appendValue(dst, v.Elem())
	case reflect.Struct:
		names := isNamed(v.Type())
		fields := appendFields(nil, v, names)
		dst = resp.AppendArray(dst, len(fields))
		for _, f := range fields {
			dst = appendValue(dst, f)
		}
		return dst
	case reflect.Slice:
		dst = resp.AppendArray(dst, v.Len())
		for i := range v.Len() {
			dst = appendValue(dst, v.Index(i))
		}
		return dst
	case reflect.Bool:
		if v.Bool() {
			return resp.AppendInt(dst, 1)
		}
		return resp.AppendInt(dst, 0)
	case reflect.Float64:
		if n := v.Float(); n != math.Trunc(n) {
			return resp.AppendBulkString(dst, strconv.FormatFloat(n, 'f', 1, 64))
		}
		return resp.AppendInt(dst, int64(v.Float()))
	case reflect.String:
		return resp.AppendBulkString(dst, oneLine(v.String()))
	case reflect.Uint64:
		return resp.AppendInt(dst, int64(v.Uint()))
	}
	return resp.AppendInt(dst, v.Int())
}

// appendFields lists what RESP writes of a struct. Fields of structs inside are among them.
func appendFields(list []reflect.Value, v reflect.Value, names bool) []reflect.Value {
	for i := range v.NumField() {
		f := v.Type().Field(i)
		name, json := f.Tag.Get("resp"), f.Tag.Get("json")
		switch {
		case name == "-" || !f.IsExported():
			continue
		case names && f.Type.Kind() == reflect.Struct:
			list = appendFields(list, v.Field(i), names)
			continue
		case names:
			list = append(list, reflect.ValueOf(cmp.Or(name, strings.ReplaceAll(json, "_", "-"))))
		}
		list = append(list, v.Field(i))
	}
	return list
}

// oneLine removes line breaks from a text, which may contain what a redis-server said.
func oneLine(text string) string {
	if !strings.ContainsAny(text, "\r\n") {
		return text
	}
	return strings.Join(strings.Fields(text), " ")
}

// Notes is the answer of a change.
type Notes struct {
	Notes List[string] `json:"notes" doc:"Side effects and warnings"`
}

func (n *Notes) notef(format string, args ...any) {
	n.Notes = append(n.Notes, fmt.Sprintf(format, args...))
}

// reply answers OK, or an array of OK and the notes when there are some.
func (n Notes) reply() any {
	if len(n.Notes) == 0 {
		return simple("OK")
	}
	return slices.Concat([]string{"OK"}, n.Notes)
}
