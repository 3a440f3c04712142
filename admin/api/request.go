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

// maxBody is the maximum size of a request body in bytes.
const maxBody = 1 << 20

func badRequest(format string, args ...any) *problem {
	return problemf(http.StatusBadRequest, "BADARG", format, args...)
}

// limitBody checks the media type of a request body and limits its size. A modifying request must declare JSON even if its body is
// empty: browsers send that header cross-site only after a CORS preflight, which this API never approves.
func limitBody(w http.ResponseWriter, r *http.Request) error {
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

// decode reads a JSON object without unknown fields from the request body. An empty body counts as an empty object.
func decode(r *http.Request, v any) error {
	text, err := readBody(r)
	if err != nil {
		return err
	}
	return decodeStrict(text, v)
}

// decodeStrict decodes exactly one JSON value, and rejects unknown fields.
func decodeStrict(text []byte, v any) error {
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

// readBody reads the whole request body, whose size limitBody has limited.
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

// commandOf converts a request into a command. It takes the arguments by name from the path, and from the body or the query.
func (a *API) commandOf(r *http.Request, rt *route) ([]string, error) {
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
		if !slices.ContainsFunc(rt.forms[0].Args, isWholeBody) {
			if err := decodeStrict(body, &fields); err != nil {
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
	args, err := op.Write(request.Interface())
	if refusal := (*topology.Error)(nil); errors.As(err, &refusal) { // any rejection here is the client's fault
		err = badRequest("%s", refusal.Message).hinted(refusal.Hint)
	}
	return args, err
}

// isWholeBody reports whether an argument is the entire request body rather than one of its fields.
func isWholeBody(arg admin.Arg) bool { return arg.Name == "" || arg.Name == "-" }

// set decodes an argument from the path, the query, a field of the body or the entire body.
func set(arg admin.Arg, request reflect.Value, texts []string, field json.RawMessage, body []byte) error {
	into := arg.Field(request)
	switch {
	case isWholeBody(arg):
		return decodeStrict(body, into.Addr().Interface())
	case texts != nil && arg.Type.Kind() == reflect.Bool:
		value, err := strconv.ParseBool(texts[0])
		if err != nil {
			return badRequest("%s is %q, expected true or false", arg.Name, texts[0])
		}
		into.SetBool(value)
	case texts != nil:
		return arg.Read(request, texts)
	case field != nil:
		if err := decodeStrict(field, into.Addr().Interface()); err != nil {
			return badRequest("field %q: %s", arg.Name, strings.TrimPrefix(problemOf(err).Detail, "request body: "))
		}
	}
	return nil
}

// form selects the operation whose arguments match the request. If several operations share the route, a request field named after
// an operation, such as "auto", selects the one that takes no arguments.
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
			if arg.Required() && !isWholeBody(arg) {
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

// checkQuery rejects unknown query parameters in a modifying request, so that a typo is not ignored.
func checkQuery(r *http.Request, known map[string]bool) error {
	for name := range r.URL.Query() {
		if !known[name] && isChange(r) {
			return badRequest("unknown parameter %q", name)
		}
	}
	return nil
}

// freeGroup returns the highest group ID plus one. If concurrent requests get the same ID, the second fails with EXISTS.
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
