package config

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"codis/router/resp"
	"codis/router/secure"
)

// ReadFile returns the configuration in a file, without flags, environment variables or derived values.
func ReadFile(path string) (Config, error) {
	c := DefaultConfig()
	return c, c.loadFile(path, fields())
}

// LocalAddr returns the address at which local clients can reach the node configured by a file.
func LocalAddr(path string) (string, error) {
	c, err := ReadFile(path)
	if err != nil {
		return "", err
	}
	return c.localAddr(), nil
}

func (c Config) localAddr() string {
	if host, port, err := split(c.Addr); err == nil && wildcard(host) {
		return fmt.Sprintf("127.0.0.1:%d", port)
	}
	return c.Addr
}

// LocalClient returns the options with which to administer the node configured by a file, as far as this user may read its secrets.
func LocalClient(path string) (resp.ClientOptions, error) {
	c, err := ReadFile(path)
	if err != nil {
		return resp.ClientOptions{}, err
	}
	options := resp.ClientOptions{Addr: c.localAddr(), Password: c.Password}
	admin := Config{AdminPassword: c.AdminPassword, AdminPasswordFile: c.AdminPasswordFile}
	if admin.readSecrets() == nil && admin.AdminPassword != "" {
		options.User, options.Password = "admin", admin.AdminPassword
	}
	host, _, _ := split(c.Addr)
	if c.TLS.complete(host); c.OnlyTLS() {
		if options.TLS, err = c.TLS.Files.Pinned(); c.TLS.Clients() != secure.ClientsNeeded {
			options.TLS.Cert, options.TLS.Key = "", ""
		}
	}
	return options, err
}

// Option is a line of a config file.
type Option struct{ Name, Value string }

// ParseOptions returns the lines of a config file, without checking their names or values.
func ParseOptions(text string) (options []Option, _ error) {
	lines, err := parseFile(text)
	for _, l := range lines {
		options = append(options, Option{l.name, l.value})
	}
	return options, err
}

// FormatOptions is the inverse of ParseOptions.
func FormatOptions(options []Option) (text string, err error) {
	for _, o := range options {
		value := o.Value
		if plain, invalid := unquote(value); invalid != nil || plain != strings.TrimSpace(value) || plain != value {
			value = `"` + value + `"`
		}
		if back, invalid := unquote(value); invalid != nil || back != o.Value || strings.ContainsAny(value, "\r\n") {
			err = cmp.Or(err, fmt.Errorf("%w: --%s: %w", ErrInvalid, o.Name, errUnwritable))
		}
		text += o.Name + " " + value + "\n"
	}
	return text, err
}

var errUnwritable = errors.New("a config file cannot hold this value; remove its quotes and line breaks")
