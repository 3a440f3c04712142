package api

import (
	"slices"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"
)

// mustDocument loads and validates the OpenAPI document.
func mustDocument(t *testing.T) *openapi3.T {
	t.Helper()
	doc, err := openapi3.NewLoader().LoadFromData(describe())
	if err != nil {
		t.Fatal(err)
	}
	if err := doc.Validate(t.Context()); err != nil {
		t.Fatal(err)
	}
	return doc
}

// TestDocumentMatchesRoutes checks that the document lists exactly the served routes, and agrees on which require a session.
func TestDocumentMatchesRoutes(t *testing.T) {
	doc := mustDocument(t)
	var documented, served []string
	for path, item := range doc.Paths.Map() {
		for method, op := range item.Operations() {
			line := method + " " + path
			if op.Security != nil && len(*op.Security) == 0 {
				line += " open"
			}
			documented = append(documented, line)
		}
	}
	for _, rt := range routes() {
		line := rt.method + " " + rt.pattern
		if rt.open {
			line += " open"
		}
		served = append(served, line)
	}
	slices.Sort(documented)
	slices.Sort(served)
	for _, line := range served {
		if !slices.Contains(documented, line) {
			t.Errorf("not documented: %s", line)
		}
	}
	for _, line := range documented {
		if !slices.Contains(served, line) {
			t.Errorf("not served: %s", line)
		}
	}
}
