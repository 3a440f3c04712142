package topology

import (
	"strings"
	"testing"
)

// TestMistypedToken checks that the checksum detects every single-character error.
func TestMistypedToken(t *testing.T) {
	token := NewToken("ABCDEFGHIJKLMNOPQRSTUVWXYZ")
	name, key, err := ReadToken(token)
	if err != nil || !strings.HasPrefix(token, name+"-") || strings.Contains(key, name) || len(key) != 64 {
		t.Fatalf("token %s: name %s, key %s, %v", token, name, key, err)
	}
	for i := range token {
		for _, wrong := range []string{token[:i], token[:i] + token[i+1:], token[:i] + "#" + token[i+1:], token[:i] + " " + token[i:]} {
			if _, _, err := ReadToken(wrong); err == nil {
				t.Errorf("%q was taken for %s", wrong, token)
			}
		}
	}
}
