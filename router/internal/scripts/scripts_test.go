package scripts

import (
	"fmt"
	"testing"
)

// TestScriptsAreBounded checks that the cache keeps the newest scripts, and that EVAL scripts do not evict loaded ones.
func TestScriptsAreBounded(t *testing.T) {
	t.Parallel()
	var s Cache
	s.AddLoaded([]byte("return 'loaded'"))
	for i := range maxScripts + 10 {
		s.AddEvaluated([]byte(fmt.Sprint("return ", i)))
		s.AddEvaluated([]byte(fmt.Sprint("return ", i)))
	}
	if len(s.evaluated.order) != maxScripts || s.Text(SHA([]byte("return 9"))) != nil || s.Text(SHA([]byte("return 10"))) == nil {
		t.Errorf("%d scripts", len(s.evaluated.order))
	}
	if s.Text(SHA([]byte("return 'loaded'"))) == nil {
		t.Error("the loaded script is gone")
	}
	s.AddEvaluated(make([]byte, MaxBytes-1))
	if s.evaluated.bytes > MaxBytes {
		t.Errorf("%d bytes", s.evaluated.bytes)
	}
	s.AddEvaluated(make([]byte, MaxBytes+1))
	s.Flush()
	if s.evaluated.bytes != 0 || len(s.evaluated.scripts) != 0 || len(s.loaded.scripts) != 0 {
		t.Errorf("%d bytes", s.evaluated.bytes)
	}
}
