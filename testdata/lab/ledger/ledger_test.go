package ledger

import (
	"strings"
	"testing"

	"codis/router/resp"
)

func TestCheckDetectsLostAndDuplicatedWrites(t *testing.T) {
	var l Ledger
	for _, outcome := range []Outcome{Done, Done, Failed, Unknown} {
		l.End(l.Begin("k"), outcome)
	}
	for value, valid := range map[string]bool{"1": false, "2": true, "3": true, "4": false, "x": false} {
		err := l.Check(func([]string) []resp.Reply { return []resp.Reply{{Kind: resp.KindBulk, Str: []byte(value)}} })
		if (err == nil) != valid {
			t.Errorf("value %s: got %v, want valid=%t", value, err, valid)
		}
	}
}

func TestOutcomes(t *testing.T) {
	tests := []struct {
		text string
		want Outcome
	}{
		{"ERR lease lost, outcome unknown", Unknown},
		{"ERR group 1 server 127.0.0.1:1: no answer in time, outcome unknown", Unknown},
		{"ERR group 1 server 127.0.0.1:1: dial: connection refused", Failed},
		{"TRYAGAIN slots are on hold", Failed},
		{"CLUSTERDOWN this node has lost the cluster", Failed},
		{"WRONGTYPE Operation against a key holding the wrong kind of value", Done},
	}
	for _, tt := range tests {
		code, _, _ := strings.Cut(tt.text, " ")
		if got := OutcomeOf(&resp.ServerError{Code: code, Text: tt.text}); got != tt.want {
			t.Errorf("%s: got %v, want %v", tt.text, got, tt.want)
		}
	}
}
