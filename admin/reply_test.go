package admin

import (
	"reflect"
	"testing"

	"codis/admin/internal/operation"
)

// TestReplyFieldNamesAreUnique checks that RESP clients can identify each value of a reply by its name.
func TestReplyFieldNamesAreUnique(t *testing.T) {
	for _, op := range Operations() {
		result := op.Do.Answer
		for result != nil && (result.Kind() == reflect.Pointer || result.Kind() == reflect.Slice) {
			result = result.Elem()
		}
		if result == nil || result.Kind() != reflect.Struct || !operation.IsNamed(result) || result.Implements(reflect.TypeFor[operation.Replier]()) {
			continue
		}
		seen := map[string]bool{}
		for i, field := range operation.AppendFields(nil, reflect.Zero(result), true) {
			if name := field.String(); i%2 == 0 && seen[name] {
				t.Errorf("%s has two values named %s", op.Name, name)
			} else if i%2 == 0 {
				seen[name] = true
			}
		}
	}
}
