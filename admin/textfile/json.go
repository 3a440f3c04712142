package textfile

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strings"
)

// UnmarshalJSON decodes a JSON file in any encoding that Decode accepts. Errors name the line.
func UnmarshalJSON(data []byte, v any) error {
	text, err := Decode(data)
	if err != nil {
		return err
	}
	return Locate(text, json.Unmarshal([]byte(text), v))
}

// Locate adds the line number to an error that encoding/json returned for text.
func Locate(text string, err error) error {
	var (
		syntax *json.SyntaxError
		kind   *json.UnmarshalTypeError
		offset int
	)
	switch {
	case err == nil:
		return nil
	case errors.As(err, &syntax):
		offset = int(syntax.Offset) - 1
	case errors.As(err, &kind):
		offset = int(kind.Offset) - 1
	default: // the error for an unknown field has neither a type nor an offset
		field, unknown := strings.CutPrefix(err.Error(), "json: unknown field ")
		if !unknown {
			return err
		}
		at := regexp.MustCompile(regexp.QuoteMeta(field) + `\s*:`).FindStringIndex(text)
		if at == nil {
			return err
		}
		offset = at[0]
	}
	return fmt.Errorf("line %d: %w", 1+strings.Count(text[:max(0, min(offset, len(text)))], "\n"), err)
}
