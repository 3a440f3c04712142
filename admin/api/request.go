package api

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"mime"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"codis/admin"
	"codis/raftstore/topology"
)

// maxBody bounds a body, in bytes.
const maxBody = 1 << 20

func badRequest(format string, args ...any) *problem {
	return problemf(http.StatusBadRequest, "BADARG", format, args...)
}

// takeBody checks the media type of a body and bounds its size. A request that may change
// something must declare JSON even if its body is empty. A page of another site can't
// make a browser send that header without a preflight request, which this API does not
// allow.
func takeBody(w http.ResponseWriter, r *http.Request) error {
	if hasBody(r) {
		kind, _, err := mime.ParseMediaType(r.Header.Get("Content-Type"))
		if err != nil || kind != "application/json" {
			return problemf(http.StatusUnsupportedMediaType, codeType, "unsupported content type %q", r.Header.Get("Content-Type")).
				hinted("send JSON, with the header Content-Type: application/json")
		}
	}
	r.Body = http.MaxBytesReader(w, r.Body, maxBody)
	return nil
}

func hasBody(r *http.Request) bool {
	return r.Method == http.MethodPost || r.Method == http.MethodPut || r.Method == http.MethodPatch
}

// decode reads a body into v: one JSON object with no unknown fields. An empty body counts
// as an empty object.
func decode(r *http.Request, v any) error {
	text, err := readBody(r)
	if err != nil {
		return err
	}
	return strict(text, v)
}

// strict reads one JSON value with no unknown fields.
func strict(text []byte, v any) error {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(v); err != nil {
		var kind *json.UnmarshalTypeError
		if errors.As(err, &kind) {
			return badRequest("%s has the wrong type (%s)", cmp.Or(kind.Field, "the value"), kind.Value)
		}
		if refusal := (*topology.Error)(nil); errors.As(err, &refusal) {
			return refusal
		}
		return badRequest("request body: %s", strings.TrimPrefix(err.Error(), "json: ")).hinted(Prefix + "/openapi.json describes it")
	}
	if _, err := decoder.Token(); !errors.Is(err, io.EOF) {
		return badRequest("unexpected data after the JSON object")
	}
	return nil
}

// readBody reads the whole body, which takeBody has bounded.
func readBody(r *http.Request) ([]byte, error) {
	text, err := io.ReadAll(r.Body)
	var large *http.MaxBytesError
	switch {
	case errors.As(err, &large):
		return nil, problemf(http.StatusRequestEntityTooLarge, codeTooLarge, "the request body exceeds %d bytes", maxBody)
	case err != nil:
		return nil, badRequest("cannot read the request body: %v", err)
	case len(bytes.TrimSpace(text)) == 0:
		return []byte("{}"), nil
	}
	return text, nil
}

// wordsOf returns the command for a request. The arguments are in the path, and in the body
// or the query, by the names that the operation gives them.
func (a *API) wordsOf(r *http.Request, rt *route) ([]string, error) {
	texts := maps.Clone(rt.defaults)
	query, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return nil, badRequest("invalid query string: %v", err)
	}
	maps.Copy(texts, query)
	for _, arg := range rt.forms[0].Args {
		if value := r.PathValue(cmp.Or(arg.Name, "-")); value != "" {
			texts[arg.Name] = []string{value}
		}
	}
	body, fields := []byte(nil), map[string]json.RawMessage{}
	if hasBody(r) {
		if body, err = readBody(r); err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(rt.forms[0].Args, whole) {
			if err := strict(body, &fields); err != nil {
				return nil, err
			}
		}
	}
	if rt.id == addGroup && fields["id"] == nil {
		if fields["id"], err = a.freeGroup(r); err != nil {
			return nil, err
		}
	}
	op, err := rt.form(r, texts, fields)
	if err != nil {
		return nil, err
	}
	request := reflect.New(op.Do.Request).Elem()
	for _, arg := range op.Args {
		if err := set(arg, request, texts[arg.Name], fields[arg.Name], body); err != nil {
			return nil, err
		}
	}
	words, err := op.Write(request.Interface())
	if refusal := (*topology.Error)(nil); errors.As(err, &refusal) { // whatever its code is, it is about the request
		err = badRequest("%s", refusal.Message).hinted(refusal.Hint)
	}
	return words, err
}

// whole says whether an argument is the whole body, and not one of its fields.
func whole(arg admin.Arg) bool { return arg.Name == "" || arg.Name == "-" }

// set reads an argument from the path or the query, from a field of the body, or from all
// of it.
func set(arg admin.Arg, request reflect.Value, texts []string, field json.RawMessage, body []byte) error {
	into := arg.Field(request)
	switch {
	case whole(arg):
		return strict(body, into.Addr().Interface())
	case texts != nil && arg.Type.Kind() == reflect.Bool:
		value, err := strconv.ParseBool(texts[0])
		if err != nil {
			return badRequest("%s is %q, expected true or false", arg.Name, texts[0])
		}
		into.SetBool(value)
	case texts != nil:
		return arg.Read(request, texts)
	case field != nil:
		if err := strict(field, into.Addr().Interface()); err != nil {
			return badRequest("field %q: %s", arg.Name, strings.TrimPrefix(problemOf(err).Detail, "request body: "))
		}
	}
	return nil
}

// form returns the operation that has all the arguments of a request. One without
// arguments, beside others, is asked for by its own name.
func (rt *route) form(r *http.Request, texts url.Values, fields map[string]json.RawMessage) (*admin.Operation, error) {
	known, wants := map[string]bool{}, []string{}
	for _, op := range rt.forms {
		own, needed, missing := map[string]bool{}, []string{}, ""
		need := func(name string) {
			needed = append(needed, name)
			if texts[name] == nil && fields[name] == nil {
				missing = cmp.Or(missing, name)
			}
		}
		for _, arg := range op.Args {
			known[arg.Name], own[arg.Name] = true, true
			if arg.Required() && !whole(arg) {
				need(arg.Name)
			}
		}
		if name := strings.ToLower(op.Sub); len(op.Args) == 0 && len(rt.forms) > 1 {
			known[name], own[name] = true, true
			need(name)
		}
		foreign := slices.ContainsFunc(slices.Collect(maps.Keys(fields)), func(name string) bool { return !own[name] })
		switch {
		case missing == "" && !foreign:
			return op, checkQuery(r, known)
		case len(rt.forms) == 1 && !foreign:
			return nil, badRequest("field %q is missing", missing)
		}
		wants = append(wants, strings.Join(needed, ", "))
	}
	for name := range fields {
		if !known[name] {
			return nil, badRequest("unknown field %q", name).hinted(Prefix + "/openapi.json describes it")
		}
	}
	return nil, badRequest("expected either %s", strings.Join(wants, ", or "))
}

// checkQuery refuses unknown parameters of a change: one that is misspelt must not be
// ignored.
func checkQuery(r *http.Request, known map[string]bool) error {
	for name := range r.URL.Query() {
		if !known[name] && change(r) {
			return badRequest("unknown parameter %q", name)
		}
	}
	return nil
}

// freeGroup returns the ID above all others. If two requests get the same one, the second
// fails, since the group exists by then.
func (a *API) freeGroup(r *http.Request) (json.RawMessage, error) {
	text, err := a.cfg.Ops.JSON(r.Context(), a.caller(r), "CODIS.GROUPS")
	if err != nil {
		return nil, err
	}
	var groups []struct {
		ID int `json:"id"`
	}
	if err := json.Unmarshal(text, &groups); err != nil {
		return nil, err
	}
	top := 0
	for _, g := range groups {
		top = max(top, g.ID)
	}
	return strconv.AppendInt(nil, int64(top+1), 10), nil
}
