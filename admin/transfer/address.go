package transfer

import (
	"cmp"
	"errors"
	"net"
	"net/url"
	"strings"

	"codis/migrate/redis"
)

// withAddress completes a target with HOST:PORT or a redis:// URL. The URL's credentials take
// precedence. Errors never repeat the argument, which may contain a password.
func withAddress(t redis.Target, arg string) (redis.Target, error) {
	if !strings.Contains(arg, "://") {
		if _, _, err := net.SplitHostPort(arg); err != nil || strings.Contains(arg, "@") {
			return t, errors.New("expected HOST:PORT or redis://[[USER]:PASSWORD@]HOST[:PORT]")
		}
		t.Addr = arg
		return t, nil
	}
	u, err := url.Parse(arg)
	if err != nil || u.Hostname() == "" || u.Fragment != "" {
		return t, errors.New("invalid URL; percent-encode special characters in the password")
	}
	switch u.Scheme {
	case "redis", "valkey":
	case "rediss", "valkeys":
		t.TLS.On = true
	default:
		return t, errors.New("the URL must start with redis:// or rediss://")
	}
	if db := strings.TrimPrefix(u.Path, "/"); db != "" && db != "0" || u.RawQuery != "" {
		return t, errors.New("the URL must not select a database or have options: all databases are copied")
	}
	t.Addr = net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "6379"))
	password, both := u.User.Password()
	switch name := u.User.Username(); {
	case both:
		t.Auth.User, t.Auth.Password = cmp.Or(name, t.Auth.User), cmp.Or(password, t.Auth.Password)
	case t.Auth.Password == "":
		t.Auth.Password = name // as in redis-cli, a single value is the password
	default:
		t.Auth.User = cmp.Or(name, t.Auth.User)
	}
	return t, nil
}
