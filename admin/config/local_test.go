package config

import (
	"strings"
	"testing"
)

func TestOptionsRoundTrip(t *testing.T) {
	for _, value := range []string{"plain", "a b", " a", "a #b", "#a", "=a", "'a", `a"b`, "é$`\\"} {
		text, err := FormatOptions([]Option{{"password", value}})
		if back, invalid := ParseOptions(text); err != nil || invalid != nil || len(back) != 1 || back[0].Value != value {
			t.Errorf("%q became %q and then %q: %v, %v", value, text, back, err, invalid)
		}
	}
	for _, value := range []string{"secret\nid x", `"secret"`, `'secret"`} {
		if _, err := FormatOptions([]Option{{"password", value}}); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%q: got %v", value, err)
		}
	}
}

func TestErrorHidesPasswordOfURL(t *testing.T) {
	for _, change := range []func(*Config){
		func(c *Config) { c.Addr = "redis://user:hunter2@host:1" },
		func(c *Config) { c.Join = []string{"hunter2@host:1"} },
	} {
		c := DefaultConfig()
		change(&c)
		if _, err := c.Complete(); err == nil || strings.Contains(err.Error(), "hunter2") || !strings.Contains(err.Error(), "host:port") {
			t.Errorf("got %v", err)
		}
	}
}
