package affinity

import "testing"

func TestBetweenIDs(t *testing.T) {
	java := func(text string) string { return "\xac\xed\x00\x05t\x00" + string([]byte{byte(len(text))}) + text }
	const one, other = "3f2a9c1e-77b0-4c1d-9e55-0a1b2c3d4e5f", "9d8e7f60-1a2b-4c1d-8f00-5f4e3d2c1b0a"
	for _, c := range []struct {
		name, source, destination string
		want                      bool
	}{
		{"sessions", "spring:session:sessions:" + one, "spring:session:sessions:" + other, true},
		{"bare IDs", one, other, true},
		{"numbers", "user:7", "user:8", true},
		{"a repeated ID", "shard:1:user:1", "shard:1:user:2", true},
		{"swapped IDs", "pair:1:2", "pair:2:1", true},
		{"an ID and a fixed name", "tmp:" + one, "board", true},
		{"fixed names", "board:new", "board", false},
		{"one object", "draft:7", "post:7", false},
		{"a part of an object", "user:7:tmp:" + one, "user:7", false},
		{"tags", "{user:7}:cart", "{user:8}:cart", true},
		{"tags of one object", "{draft:7}:1", "{post:7}:2", false},
		{"fixed tags", "{new}:1", "{old}:2", false},
		{"Java strings", java("s:" + one), java("s:" + other), true},
		{"Java strings of one object", java(one), java(one + ":with:a:long:suffix"), false},
		{"fixed Java strings", java("board:new"), java("board"), false},
		{"binary IDs", "s:\x00\x00\x00\x07", "s:\x00\x00\x00\x08", true},
		{"one binary ID", "a:\xff\x07", "b:\xff\x07", false},
	} {
		for _, names := range [][2]string{{c.source, c.destination}, {c.destination, c.source}} {
			if got := betweenIDs([]byte(names[0]), []byte(names[1])); got != c.want {
				t.Errorf("%s: betweenIDs(%q) = %v, want %v", c.name, names, got, c.want)
			}
		}
	}
}
