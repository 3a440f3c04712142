package operation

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

// Named is embedded in a struct to encode it as name-value pairs, so that fields can be added later.
type Named struct{}

func (Named) pairs() {}

// IsNamed reports whether t embeds Named.
func IsNamed(t reflect.Type) bool { return t.Implements(reflect.TypeFor[interface{ pairs() }]()) }

// Replier is a result whose RESP reply is another value.
type Replier interface{ Reply() any }

// simple is encoded as a RESP simple string.
type simple string

// List is a slice that encodes as [] rather than null in JSON when empty.
type List[T any] []T

// MarshalJSON implements json.Marshaler.
func (l List[T]) MarshalJSON() ([]byte, error) {
	if len(l) == 0 {
		return []byte("[]"), nil
	}
	return json.Marshal([]T(l))
}

// Text is a string that encodes as null in JSON when empty.
type Text string

// MarshalJSON implements json.Marshaler.
func (t Text) MarshalJSON() ([]byte, error) {
	if t == "" {
		return []byte("null"), nil
	}
	return json.Marshal(string(t))
}

// AppendReply encodes a result as RESP. Slices and structs become arrays.
func AppendReply(dst []byte, result any) []byte { return appendValue(dst, reflect.ValueOf(result)) }

func appendValue(dst []byte, v reflect.Value) []byte {
	if !v.IsValid() || v.Kind() == reflect.Pointer && v.IsNil() {
		return resp.AppendNil(dst)
	}
	switch value := v.Interface().(type) {
	case Replier:
		return AppendReply(dst, value.Reply())
	case simple:
		return resp.AppendSimple(dst, string(value))
	case []byte:
		return resp.AppendBulk(dst, value)
	}
	switch v.Kind() {
	case reflect.Pointer:
		return appendValue(dst, v.Elem())
	case reflect.Struct:
		names := IsNamed(v.Type())
		fields := AppendFields(nil, v, names)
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
		return resp.AppendBulkString(dst, OneLine(v.String()))
	case reflect.Uint64:
		return resp.AppendInt(dst, int64(v.Uint()))
	}
	return resp.AppendInt(dst, v.Int())
}

// AppendFields flattens a struct for RESP. A name is the resp tag ("-" omits the field) or the hyphenated JSON name.
func AppendFields(list []reflect.Value, v reflect.Value, names bool) []reflect.Value {
	for i := range v.NumField() {
		f := v.Type().Field(i)
		name, json := f.Tag.Get("resp"), f.Tag.Get("json")
		switch {
		case name == "-" || !f.IsExported():
			continue
		case names && f.Type.Kind() == reflect.Struct:
			list = AppendFields(list, v.Field(i), names)
			continue
		case names:
			list = append(list, reflect.ValueOf(cmp.Or(name, strings.ReplaceAll(json, "_", "-"))))
		}
		list = append(list, v.Field(i))
	}
	return list
}

// OneLine removes line breaks, which messages from Redis may contain.
func OneLine(text string) string {
	if !strings.ContainsAny(text, "\r\n") {
		return text
	}
	return strings.Join(strings.Fields(text), " ")
}

// Notes is the result of a change.
type Notes struct {
	Notes List[string] `json:"notes" doc:"Side effects and warnings"`
}

// Addf appends a note.
func (n *Notes) Addf(format string, args ...any) {
	n.Notes = append(n.Notes, fmt.Sprintf(format, args...))
}

// Reply returns OK, or an array of OK and the notes if there are any.
func (n Notes) Reply() any {
	if len(n.Notes) == 0 {
		return simple("OK")
	}
	return slices.Concat([]string{"OK"}, n.Notes)
}
