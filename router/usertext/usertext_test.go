package usertext

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
)

func TestMessagesKeepAndHideAnyName(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	pieces := append(strings.Split(`a'"\$!*,;()[ é`+"`\x1b\n\u009b\ufffd", ""), "\xff", " PREFIX ", " keys ", " save ")
	for range 20000 {
		name := ""
		for range 1 + random.IntN(5) {
			name += pieces[random.IntN(len(pieces))]
		}
		const format = "key %s; keys k:*, %s* are used; run CODIS.COLOCATE ADD %s PREFIX k: PREFIX %s; done"
		message := fmt.Sprintf(format, fmt.Sprintf("%q", name), Arg(name), "r", Arg(name))
		if got := Redact(message, func(n string) bool { return n == name || n == "k:" }); got != message {
			t.Fatalf("%q is visible, but %s became %s", name, message, got)
		}
		if got := Redact(message, func(n string) bool { return n == "k:" }); got != fmt.Sprintf(format, Hidden, Hidden, Hidden, Hidden) {
			t.Fatalf("%q is not visible, but %s became %s", name, message, got)
		}
	}
}

func TestRedact(t *testing.T) {
	t.Parallel()
	for message, want := range map[string]string{
		`key "truncated na`:                 "key (hidden)",
		`such as "long"... in database 0`:   "such as (hidden)... in database 0",
		`setting transactions is "split"`:   "",
		`snapshots (save "3600 1"): attach`: "",
		`on ~shop:* ~"a" +keys &*`:          "",
		`see CODIS.CONFIG GET * for 'keys'`: "",
	} {
		if want == "" {
			want = message
		}
		if got := Redact(message, func(string) bool { return false }); got != want {
			t.Errorf("%s: got %s, want %s", message, got, want)
		}
	}
}
