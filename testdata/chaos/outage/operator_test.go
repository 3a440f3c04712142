package outage

import (
	"encoding/json"
	"fmt"
	"testing"
)

func TestOperatorChoosesFirstAcceptableRemedy(t *testing.T) {
	const (
		detach = `{"code":"server-down","remedy":{"alternatives":[{"commands":[["CODIS.GROUP","DETACH","1","h:1"]]}]}}`
		remove = `{"text":"restart it, or run CODIS.NODE REMOVE n2 FORCE if it is permanently lost"}`
	)
	tests := map[string]struct {
		attitude attitude
		warning  string
		want     string
	}{
		"safe command first": {impatient, `{"remedy":{"commands":[["A"],["B"]],"alternatives":[{"commands":[["C"]]}]}}`, "[[A] [B]]"},
		"alternative":        {impatient, `{"remedy":{"alternatives":[{"commands":[["C","FORCE"]]}]}}`, "[[C FORCE]]"},
		"absent":             {absent, `{"remedy":{"commands":[["A"]]}}`, "[]"},
		"server may return":  {impatient, detach, "[]"},
		"server given up":    {hasty, detach, "[[CODIS.GROUP DETACH 1 h:1]]"},
		"node may return":    {hasty, remove, "[]"},
		"node given up":      {reckless, remove, "[[CODIS.NODE REMOVE n2 FORCE]]"},
		"kept copy":          {reckless, `{"remedy":{"commands":[["CODIS.KEPT","DELETE","1"]]}}`, "[]"},
		"placeholder":        {reckless, `{"text":"run CODIS.GROUP PROMOTE 1 addr FORCE"}`, "[]"},
	}
	for name, test := range tests {
		var p problem
		if err := json.Unmarshal([]byte(test.warning), &p); err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(test.attitude.choose(p)); got != test.want {
			t.Errorf("%s: got %s, want %s", name, got, test.want)
		}
	}
}
