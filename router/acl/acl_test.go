package acl

import (
	"strings"
	"testing"

	"codis/router/command"
)

func TestText(t *testing.T) {
	t.Parallel()
	hash := Hash("secret")
	for rules, want := range map[string]string{
		"":                                    "off -@all",
		"on >secret ~app:* &news +@read +set": "on #" + hash + " ~app:* &news -@all +@read +set",
		"ON ALLKEYS allchannels +@all nopass": "on nopass ~* &* +@all",
		">secret nopass >secret":              "off #" + hash + " -@all",
		">secret <secret":                     "off -@all",
		"+@all -@dangerous -get +get":         "off +@all -@dangerous +get",
		"~a ~b ~* +get +@all -flushall":       "off ~* +@all -flushall",
		"on ~* +@all role:operate reset ~x":   "off ~x -@all",
		"on role:admin +config|get +client":   "on -@all +config|get +client role:admin",
		"on sanitize-payload &a &b &a":        "on &a &b -@all",
		"~* ~later":                           "a pattern after *",
		">secret <guess":                      "'<***'",
		"+nothing":                            "unknown command",
		"+@nothing":                           "unknown command",
		"#abc":                                "64 lowercase",
		"(~a)":                                "not supported",
		"%R~a %w~b %W~a +SELECT|0":            "off ~a %W~b -@all +select|0",
		"role:chief":                          "role:operate",
	} {
		u, err := Change("ann", "", strings.Fields(rules))
		if err != nil {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%q: %v, want %q", rules, err, want)
			}
			continue
		}
		if got := u.Text(); got != want {
			t.Errorf("%q: got %q, want %q", rules, got, want)
		}
		again, err := Parse("ann", u.Text())
		if err != nil || again.Text() != u.Text() || again.allowed != u.allowed {
			t.Errorf("%q is not the same when it is read again: %v", rules, err)
		}
	}
}

func TestRights(t *testing.T) {
	t.Parallel()
	u, err := Parse("ann", "on >one >two ~app:* &news* +@read +@scripting +@pubsub +hset -get")
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]bool{"mget": true, "get": false, "hset": true, "set": false, "eval": true, "publish": true} {
		if got := u.MayRun(command.Lookup([]byte(name))); got != want {
			t.Errorf("%s: %v", name, got)
		}
	}
	for _, tt := range []struct {
		what      string
		got, want bool
	}{
		{"its key", u.MayTouch([]byte("app:1")), true}, {"another key", u.MayTouch([]byte("ap")), false},
		{"its channel", u.MayHear([]byte("news.de"), false), true}, {"its pattern", u.MayHear([]byte("news*"), true), true},
		{"a wider pattern", u.MayHear([]byte("n*"), true), false},
		{"the first password", u.Knows([]byte("one")), true}, {"the second", u.Knows([]byte("two")), true}, {"a guess", u.Knows([]byte("three")), false},
		{"free", u.Free(), false},
	} {
		if tt.got != tt.want {
			t.Errorf("%s: %v", tt.what, tt.got)
		}
	}
}
