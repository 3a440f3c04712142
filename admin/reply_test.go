package admin

import (
	"reflect"
	"testing"

	"codis/admin/internal/operation"
)

// TestAnswersNameEachValueOnce: clients of RESP tell the values of an answer by their names.
func TestAnswersNameEachValueOnce(t *testing.T) {
	for _, op := range Operations() {
		answer := op.Do.Answer
		for answer != nil && (answer.Kind() == reflect.Pointer || answer.Kind() == reflect.Slice) {
			answer = answer.Elem()
		}
		if answer == nil || answer.Kind() != reflect.Struct || !operation.IsNamed(answer) || answer.Implements(reflect.TypeFor[operation.Replier]()) {
			continue
		}
		seen := map[string]bool{}
		for i, field := range operation.AppendFields(nil, reflect.Zero(answer), true) {
			if name := field.String(); i%2 == 0 && seen[name] {
				t.Errorf("%s has two values named %s", op.Name, name)
			} else if i%2 == 0 {
				seen[name] = true
			}
		}
	}
}
