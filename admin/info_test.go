package admin

import "testing"

func TestInfoValuesParseInEveryClient(t *testing.T) {
	for text, want := range map[string]string{
		"forks may fail, so run sysctl vm.overcommit_memory=1": "forks may fail; so run sysctl vm.overcommit_memory=1",
		"a=1,":                               "a=1;",
		"master=a:1,replicas=2":              "master=a:1,replicas=2",
		"n1,n2":                              "n1,n2",
		"a\r\nb\vc\x1cd\u0085e\u2028f:x\xff": "a b c d e f:x\ufffd",
		"a\vb\x1ec\u2029d":                   "a b c d",
	} {
		if got := infoValue(text); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}
