package api

import (
	_ "embed"
	"encoding/json"
	"go/token"
	"net/http"
	"reflect"
	"strings"

	"codis/admin"
	"codis/admin/inspect"
	"codis/raftstore/topology"
)

// baseDocument describes the parts of the API that are not operations: sessions, live updates and errors.
//
//go:embed openapi.json
var baseDocument []byte

// object is a JSON object in the OpenAPI document.
type object = map[string]any

// describe returns the OpenAPI 3.1 document: baseDocument plus the routes derived from the operations.
func describe() []byte {
	var doc object
	if err := json.Unmarshal(baseDocument, &doc); err != nil {
		panic(err) // the embedded file is covered by tests
	}
	d := describer{paths: doc["paths"].(object), schemas: doc["components"].(object)["schemas"].(object)}
	d.named(reflect.TypeFor[Clients](), "")
	d.named(reflect.TypeFor[inspect.Key](), "")
	for _, rt := range routes() {
		if rt.forms != nil {
			d.route(rt)
		}
	}
	text, err := json.Marshal(doc)
	if err != nil {
		panic(err) // strings, numbers and maps always encode
	}
	return text
}

func (a *API) showDocument(w http.ResponseWriter, _ *http.Request) error {
	writeJSON(w, http.StatusOK, a.document())
	return nil
}

// replicated is the import path of package topology. Its structs use plain integer fields, so their schemas are chosen by field
// name.
var replicated = reflect.TypeFor[topology.SlotMove]().PkgPath()

var numbers = map[string]reflect.Type{
	"start": reflect.TypeFor[admin.SlotID](), "end": reflect.TypeFor[admin.SlotID](),
	"from": reflect.TypeFor[admin.GroupID](), "to": reflect.TypeFor[admin.GroupID](), "group": reflect.TypeFor[admin.GroupID](),
}

type describer struct{ paths, schemas object }

// route adds a route with its schemas.
func (d *describer) route(rt *route) {
	op := rt.forms[0]
	about := object{"operationId": rt.id, "summary": op.Help, "tags": []string{tagOf(rt.pattern)}}
	if op.About != "" {
		about["description"] = strings.ReplaceAll(op.About, "\n", " ")
	}
	var parameters []object
	body, required := object{}, []string{}
	for _, form := range rt.forms {
		for _, arg := range form.Args {
			t := arg.Type
			if t.Kind() == reflect.Pointer { // optional, but not nullable
				t = t.Elem()
			}
			schema := d.named(t, arg.Tag)
			switch {
			case isWholeBody(arg):
				body = nil
				about["requestBody"] = d.content(d.named(arg.Type, arg.Tag))
			case strings.Contains(rt.pattern, "{"+arg.Name+"}"):
				parameters = append(parameters, object{"name": arg.Name, "in": "path", "required": true, "schema": schema})
			case rt.method == http.MethodGet || rt.method == http.MethodDelete || body == nil:
				parameters = append(parameters, object{"name": arg.Name, "in": "query", "required": arg.Required() && rt.defaults[arg.Name] == nil, "schema": schema})
			default:
				body[arg.Name] = schema
				if arg.Required() && len(rt.forms) == 1 && rt.id+arg.Name != addGroup+"id" {
					required = append(required, arg.Name)
				}
			}
		}
		if len(form.Args) == 0 && len(rt.forms) > 1 {
			body[strings.ToLower(form.Sub)] = object{"type": "boolean", "description": form.Help}
		}
	}
	if parameters != nil {
		about["parameters"] = parameters
	}
	if body != nil && rt.method != http.MethodGet && rt.method != http.MethodDelete {
		schema := object{"type": "object", "properties": body, "additionalProperties": false}
		if len(required) > 0 {
			schema["required"] = required
		}
		if name := op.Do.Request.Name(); token.IsExported(name) {
			d.schemas[name], schema = schema, ref(name)
		}
		about["requestBody"] = d.content(schema)
	}
	result := d.content(d.named(op.Do.Answer, ""))
	result["description"] = "Success"
	responses := object{"default": object{"$ref": "#/components/responses/Problem"}}
	responses[map[bool]string{true: "201", false: "200"}[rt.id == addGroup]] = result
	if startsJob(op.Do.Answer) {
		made := d.content(ref("JobMade"))
		made["description"], made["headers"] = "The created job", object{"Location": object{"schema": object{"type": "string"}}}
		responses["202"] = made
	}
	about["responses"] = responses
	if d.paths[rt.pattern] == nil {
		d.paths[rt.pattern] = object{}
	}
	d.paths[rt.pattern].(object)[strings.ToLower(rt.method)] = about
}

// startsJob reports whether a reply type holds either a dry-run plan, in its first field, or a newly created job.
func startsJob(reply reflect.Type) bool {
	return reply == reflect.TypeFor[admin.Moved]() || reply == reflect.TypeFor[admin.RuleChanged]()
}

// tagOf returns the OpenAPI tag of a path.
func tagOf(pattern string) string {
	switch first := strings.Split(pattern, "/")[1]; first {
	case "slots", "groups", "nodes", "jobs", "settings":
		return first
	case "migrations", "rebalance", "colocation", "fsck":
		return "slots"
	}
	return "cluster"
}

func ref(name string) object { return object{"$ref": "#/components/schemas/" + name} }

func (d *describer) content(schema object) object {
	return object{"content": object{"application/json": object{"schema": schema}}}
}

// named returns the schema of a type. An exported struct becomes a reference to a named schema.
func (d *describer) named(t reflect.Type, tag reflect.StructTag) object {
	if t.Kind() == reflect.Slice && t.Elem().Kind() == reflect.Struct && t != reflect.TypeFor[admin.Assignments]() {
		return object{"type": "array", "items": d.named(t.Elem(), "")}
	}
	if t.Kind() != reflect.Struct {
		return d.schema(t, tag)
	}
	if startsJob(t) {
		return object{"oneOf": []object{d.named(t.Field(0).Type.Elem(), ""), d.named(reflect.TypeFor[admin.JobMade](), "")}}
	}
	name := t.Name()
	switch {
	case t == reflect.TypeFor[topology.SlotMove]():
		name = "Move"
	case t.PkgPath() == replicated && name != "Change", !token.IsExported(name):
		return d.schema(t, tag)
	}
	if d.schemas[name] == nil {
		d.schemas[name] = object{} // a placeholder stops recursion in self-referential types
		d.schemas[name] = d.schema(t, "")
	}
	return ref(name)
}

// schema returns the inline schema of a type. tag supplies the enum values and the description.
func (d *describer) schema(t reflect.Type, tag reflect.StructTag) object {
	s := object{}
	null := t.Kind() == reflect.Pointer
	if null {
		t = t.Elem()
	}
	switch t {
	case reflect.TypeFor[admin.GroupID]():
		s["minimum"], s["maximum"] = 1, topology.MaxGroupID
	case reflect.TypeFor[admin.SlotID]():
		s["minimum"], s["maximum"] = 0, topology.SlotCount-1
	case reflect.TypeFor[admin.Count](), reflect.TypeFor[admin.JobID]():
		s["minimum"] = 1
	case reflect.TypeFor[admin.Keys](), reflect.TypeFor[admin.Bytes]():
		s["minimum"] = 0
	case reflect.TypeFor[admin.Text]():
		null = true
	}
	kind := ""
	switch t.Kind() {
	case reflect.Bool:
		kind = "boolean"
	case reflect.String:
		kind = "string"
	case reflect.Float64:
		kind = "number"
	case reflect.Slice:
		kind = "array"
		if t == reflect.TypeFor[admin.Assignments]() {
			kind, s["additionalProperties"] = "object", object{"type": "string"}
		} else {
			s["items"] = d.named(t.Elem(), "")
		}
	case reflect.Map:
		kind, s["additionalProperties"] = "object", d.schema(t.Elem(), "")
	case reflect.Struct:
		kind = "object"
		properties, required := object{}, []string{}
		d.fields(t, properties, &required)
		s["properties"], s["additionalProperties"] = properties, false
		if len(required) > 0 {
			s["required"] = required
		}
	default:
		kind = "integer"
	}
	if t == reflect.TypeFor[admin.Document]() {
		kind = "object"
	}
	s["type"] = kind
	if enum := tag.Get("enum"); enum != "" {
		var values []any
		for value := range strings.SplitSeq(enum, ",") {
			values = append(values, value)
		}
		if null {
			values = append(values, nil)
		}
		s["enum"] = values
	}
	if null {
		s["type"] = []string{kind, "null"}
	}
	if doc := tag.Get("doc"); doc != "" {
		s["description"] = doc
	}
	return s
}

// fields adds the fields of a struct, including embedded ones, to properties.
func (d *describer) fields(t reflect.Type, properties object, required *[]string) {
	for i := range t.NumField() {
		f := t.Field(i)
		name, option, _ := strings.Cut(f.Tag.Get("json"), ",")
		switch {
		case f.Anonymous && name == "" && f.IsExported():
			d.fields(f.Type, properties, required)
		case name == "" || name == "-" || f.Tag.Get("doc") == "-": // doc:"-" marks a stored field that replies leave empty
		default:
			if number := numbers[name]; t.PkgPath() == replicated && number != nil {
				f.Type = number
			}
			properties[name] = d.schema(f.Type, f.Tag)
			if option == "" {
				*required = append(*required, name)
			}
		}
	}
}
