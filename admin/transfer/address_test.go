package transfer

import (
	"fmt"
	"strings"
	"testing"

	"codis/migrate/redis"
)

func TestWithAddress(t *testing.T) {
	for arg, want := range map[string]string{
		"host:1":                      "host:1   false",
		"redis://host":                "host:6379   false",
		"redis://secret@host/0":       "host:6379  secret false",
		"redis://:secret@host:1/":     "host:1  secret false",
		"rediss://me:a%40b@[::1]:700": "[::1]:700 me a@b true",
		"host":                        "expected HOST:PORT",
		"secret@host:1":               "expected HOST:PORT",
		"redis://:secret@host/3":      "all databases",
		"redis://me:secret%@host":     "invalid URL",
		"http://:secret@host":         "must start with",
	} {
		target, err := withAddress(redis.Target{}, arg)
		if err != nil {
			if !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
				t.Errorf("%s: got %v, want %q", arg, err, want)
			}
		} else if got := fmt.Sprintf("%s %s %s %v", target.Addr, target.Auth.User, target.Auth.Password, target.TLS.On); got != want {
			t.Errorf("%s: got %q, want %q", arg, got, want)
		}
	}
}
