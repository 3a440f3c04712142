package cli

import (
	"slices"
	"strings"
	"testing"
)

func TestComplete(t *testing.T) {
	for line, want := range map[string][]string{
		"gro":                         {"groups", "group"},
		"group at":                    {"attach"},
		"group --help at":             {"attach"},
		"groups --":                   {"--watch", "--interval", "--addr", "--user", "--password", "--tls", "--cacert", "--cert", "--key", "--sni", "--timeout", "--json", "--help"},
		"groups --j":                  {"--json"},
		"nodes --addr ":               nil, // a flag's value
		"nodes --addr=h:1 --wa":       {"--watch"},
		"job 42 re":                   {"resume"},
		"job ":                        nil,
		"config set slowlog-":         {"slowlog-log-slower-than", "slowlog-max-len"},
		"config set timeout ":         nil,
		"completion ":                 shells,
		"assign a":                    {"auto"},
		"rebalance --by slots --dry-": {"--dry-run"},
		"nothing of this kind ":       nil,
		"__comp":                      nil,
	} {
		var got []string
		for _, c := range complete(Commands(), strings.Split(line, " ")) {
			got = append(got, c.text)
		}
		if !slices.Equal(got, want) {
			t.Errorf("%q: got %q, want %q", line, got, want)
		}
	}
}

func FuzzComplete(f *testing.F) {
	f.Add("group att")
	f.Add("nodes --addr")
	f.Fuzz(func(t *testing.T, line string) {
		args := strings.Split(line, " ")
		for _, c := range complete(Commands(), args) {
			if !strings.HasPrefix(c.text, args[len(args)-1]) {
				t.Errorf("%q: %q does not match the prefix", line, c.text)
			}
		}
	})
}
