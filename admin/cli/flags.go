package cli

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	ucli "github.com/urfave/cli/v2"

	"codis/raftstore/topology"
)

// Defaults of the common flags. The timeout exceeds a minute because CODIS.GROUP ATTACH waits that long for a replica's initial
// sync.
const (
	defaultAddr    = "127.0.0.1:19000"
	defaultTimeout = 90 * time.Second
	dialTimeout    = 3 * time.Second
	// scanTimeout is the default timeout of operations that scan all keys.
	scanTimeout = 11 * time.Minute
)

// commonFlags returns the flags of every verb.
func commonFlags(timeout time.Duration) []ucli.Flag {
	return []ucli.Flag{
		&ucli.StringFlag{Name: "addr", EnvVars: []string{"CODIS_ADDR"}, Value: defaultAddr,
			Usage: "Connect to the first reachable node of this comma-separated `LIST` of host:port or redis:// URLs. If unset, use addr from the file $CODIS_CONFIG, or else try the default and then " + systemConfig},
		&ucli.StringFlag{Name: "user", EnvVars: []string{"CODIS_USER"},
			Usage: "Authenticate as `USER`; use admin for changes if an admin password is set"},
		&ucli.StringFlag{Name: "password", EnvVars: []string{"CODIS_PASSWORD"},
			Usage: "Authenticate with `PASSWORD`; prefer the environment variable, since flags appear in the process list. The local node's config file supplies the default"},
		&ucli.BoolFlag{Name: "tls", EnvVars: []string{"CODIS_TLS"}, Usage: "Connect with TLS; the TLS flags work as in redis-cli"},
		&ucli.StringFlag{Name: "cacert", EnvVars: []string{"CODIS_TLS_CA_CERT_FILE"}, Usage: "Verify nodes with the CA certificates in `FILE` instead of the system's"},
		&ucli.StringFlag{Name: "cert", EnvVars: []string{"CODIS_TLS_CERT_FILE"}, Usage: "Client certificate `FILE`"},
		&ucli.StringFlag{Name: "key", EnvVars: []string{"CODIS_TLS_KEY_FILE"}, Usage: "Private key `FILE` for --cert"},
		&ucli.StringFlag{Name: "sni", EnvVars: []string{"CODIS_SNI"}, Usage: "Expect `NAME` in the node's certificate instead of the host of --addr"},
		durationFlag("timeout", timeout, "Maximum time to wait for the reply"),
		&ucli.BoolFlag{Name: "json", Usage: "Print JSON in the format of the HTTP API"},
	}
}

// duration is the value of a durationFlag.
type duration time.Duration

func (d *duration) String() string { return time.Duration(*d).String() }

func (d *duration) Set(text string) error {
	value, err := time.ParseDuration(topology.NormalDuration(text))
	if err != nil {
		return errors.New("expected a duration, " + topology.DurationUnits)
	}
	*d = duration(value)
	return nil
}

// durationFlag is like ucli.DurationFlag, but also accepts days.
func durationFlag(name string, value time.Duration, usage string) ucli.Flag {
	return &ucli.GenericFlag{Name: name, Value: (*duration)(&value), Usage: usage}
}

// ParseArgs sets the flags and returns the positional arguments, which may be interleaved with them. "-", negative numbers and
// everything after "--" are positional.
func ParseArgs(c *ucli.Context) (positional []string, help bool, err error) {
	args := c.Args().Slice()
	for i := 0; i < len(args); i++ {
		arg := args[i]
		if arg == "--" {
			return append(positional, args[i+1:]...), false, nil
		}
		if !isFlag(arg) {
			positional = append(positional, arg)
			continue
		}
		name, value, hasValue := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		if name == "help" || name == "h" {
			return nil, true, nil
		}
		at := slices.IndexFunc(c.Command.Flags, func(f ucli.Flag) bool { return slices.Contains(f.Names(), name) })
		if at < 0 {
			return nil, false, usagef("unknown flag --%s", name)
		}
		if !hasValue {
			if _, isBool := c.Command.Flags[at].(*ucli.BoolFlag); isBool {
				value = "true"
			} else if i++; i < len(args) {
				value = args[i]
			} else {
				return nil, false, usagef("flag --%s needs a value", name)
			}
		}
		// The library's error includes the value. That cannot leak a secret, because secret flags accept any string.
		for _, alias := range c.Command.Flags[at].Names() {
			if err := c.Set(alias, value); err != nil {
				return nil, false, usagef("flag --%s: %v", name, err)
			}
		}
	}
	return positional, false, nil
}

// isFlag reports whether an argument is a flag.
func isFlag(arg string) bool {
	return len(arg) > 1 && arg[0] == '-' && (arg[1] < '0' || arg[1] > '9')
}

// settingsHelp lists the settings that this version knows.
func settingsHelp() string {
	var lines []string
	for _, d := range topology.Definitions() {
		lines = append(lines, fmt.Sprintf("  %s: %s\n      %s", d.Name, d.Help, valuesOf(d)))
	}
	return strings.Join(lines, "\n")
}

// valuesOf describes the values that a setting takes, and its default.
func valuesOf(d topology.Setting) string {
	low, high := d.Bounds()
	kind := "a string without spaces"
	switch d.Kind {
	case topology.KindText:
		if d.Secret {
			kind = "a secret"
		}
	case topology.KindChoice:
		kind = "one of " + strings.Join(d.Choices, ", ")
	case topology.KindBool:
		kind = "yes or no"
	case topology.KindInt:
		kind = fmt.Sprintf("a number from %s to %s", low, high)
	case topology.KindBytes:
		kind = fmt.Sprintf("a size, such as 64mb, from %s to %s", low, high)
	case topology.KindDuration:
		kind = fmt.Sprintf("a duration, such as 500ms or 1m30s, from %s to %s", brief(low), brief(high))
	}
	return kind + "; default: " + cmp.Or(d.Default, "empty")
}

// brief drops trailing zero units from a formatted duration: 1m0s becomes 1m.
func brief(t string) string {
	for _, zero := range [][2]string{{"m0s", "m"}, {"h0m", "h"}} {
		if rest, ok := strings.CutSuffix(t, zero[0]); ok {
			t = rest + zero[1]
		}
	}
	return t
}
