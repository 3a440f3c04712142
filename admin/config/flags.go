package config

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"
)

// Flags returns a flag for each field, and --config.
func Flags() []cli.Flag {
	flags := []cli.Flag{&cli.StringFlag{Name: FileFlag, Usage: "file with lines \"name value\", the names being those of the flags [$CODIS_CONFIG]"}}
	for _, f := range fields() {
		// The help shows the variable, but the cli library does not read it. Load does, so that
		// an error can say where a value came from.
		usage := f.usage + " [$" + f.env() + "]"
		if f.boolean {
			flags = append(flags, &cli.BoolFlag{Name: f.name, Usage: usage, DefaultText: f.fallback})
			continue
		}
		flags = append(flags, &cli.StringFlag{Name: f.name, Usage: usage, DefaultText: f.fallback})
	}
	return flags
}

// FromCLI loads and completes the Config of a command whose flags are Flags. When it is
// called again, files may have changed.
func FromCLI(c *cli.Context) (Config, error) {
	boolean := map[string]bool{}
	for _, f := range fields() {
		boolean[f.name] = f.boolean
	}
	cfg, err := Load(Sources{
		Flag: func(name string) (string, bool) {
			if !c.IsSet(name) {
				return "", false
			}
			if boolean[name] {
				return strconv.FormatBool(c.Bool(name)), true
			}
			return c.String(name), true
		},
		Getenv: os.LookupEnv,
	})
	if err != nil {
		return Config{}, err
	}
	return cfg.Complete()
}

// Command returns `codis start`, which reads the configuration and calls run with it.
func Command(run func(ctx context.Context, cfg Config, c *cli.Context) error) *cli.Command {
	return &cli.Command{
		Name:        "start",
		Usage:       "run a node in the foreground",
		Description: startText,
		Flags:       Flags(),
		Action: func(c *cli.Context) error {
			if c.Args().Present() {
				return fmt.Errorf("%w: codis start takes no arguments, got %q", ErrInvalid, c.Args().First())
			}
			cfg, err := FromCLI(c)
			if err != nil {
				return err
			}
			return run(c.Context, cfg, c)
		},
	}
}

const startText = `A new node without --join bootstraps a cluster; others join through any member:

   codis start --id n1 --dir n1 --addr 127.0.0.1:19000
   codis start --id n2 --dir n2 --addr 127.0.0.1:19001 --join 127.0.0.1:19000
   codis start --id n3 --dir n3 --addr 127.0.0.1:19002 --join 127.0.0.1:19000,127.0.0.1:19001

A node that was a member before finds the others by itself: codis start --dir n2 --addr 127.0.0.1:19001

In production, give all nodes the same list. They can then start in any order,
and a node that has lost its directory rejoins instead of bootstrapping:

   codis start --bootstrap-expect 3 --join 10.0.0.1:19000,10.0.0.2:19000,10.0.0.3:19000 ...

To listen beyond this machine, give all nodes the same secret:

   codis start --dir /var/lib/codis --addr 10.0.0.1:19000 --secret-file /etc/codis/secret

Each flag can also be given as the environment variable shown with it, or as a
line "name value" in the file that --config names ("addr 10.0.0.1:19000"; lines
that begin with # are comments). A flag counts before a variable, a variable
before the file. Beware that the commands that ask nodes read CODIS_ADDR, too, as
the nodes to ask, which may be a list; here it is where the node itself listens.

With a certificate, clients can connect with TLS, and the page can be HTTPS:

   codis start --tls-cert-file node.crt --tls-key-file node.key --tls-addr 10.0.0.1:6380 --tls-http ...

SIGTERM or Ctrl-C ends the node gracefully; a second one ends it at once. SIGHUP
reads the certificate and the passwords again, from their files and from --config,
and opens the log file anew.`

// field is one value that can be given: as the flag --name, as the environment
// variable CODIS_NAME, and as a line "name value" of the config file.
type field struct {
	name     string
	usage    string
	fallback string // the default, as help shows it
	boolean  bool
	set      func(*Config, string) error
}

// env returns the name of the environment variable.
func (f field) env() string {
	return "CODIS_" + strings.ToUpper(strings.ReplaceAll(f.name, "-", "_"))
}

// fields returns the table of all values.
func fields() []field {
	d := DefaultConfig()
	return []field{
		text("id", "name of the node, kept in its directory from the first start on", "generated", func(c *Config) *string { return &c.ID }),
		text("dir", "directory of the node: its identity and its part of the replicated table", d.Dir, func(c *Config) *string { return &c.Dir }),
		text("addr", "address on which this node listens for clients", d.Addr, func(c *Config) *string { return &c.Addr }),
		text("unix", "path of a Unix socket for clients, beside --addr", "none", func(c *Config) *string { return &c.Unix }),
		text("cluster-addr", "address for clients in cluster mode, beside --addr", "none", func(c *Config) *string { return &c.ClusterAddr }),
		text("sentinel-addr", "address for clients that ask a Sentinel where to connect", "none", func(c *Config) *string { return &c.SentinelAddr }),
		text("peer-addr", "address for the other nodes", "client port + 10000", func(c *Config) *string { return &c.PeerAddr }),
		text("http-addr", "address for the web page, the HTTP API, health checks and metrics", "client port + 20000", func(c *Config) *string { return &c.HTTPAddr }),
		text("advertise-addr", "address by which clients and other nodes reach --addr", "--addr", func(c *Config) *string { return &c.AdvertiseAddr }),
		text("advertise-peer-addr", "address by which other nodes reach --peer-addr", "--peer-addr", func(c *Config) *string { return &c.AdvertisePeerAddr }),
		text("advertise-http-addr", "address by which others reach --http-addr", "--http-addr", func(c *Config) *string { return &c.AdvertiseHTTPAddr }),
		{name: "join", usage: "client address of any node of the cluster to join; a comma list is tried in order. Ignored once the node is a member", fallback: "bootstrap a new cluster",
			set: func(c *Config, v string) error { c.Join = splitList(v); return nil }},
		{name: "bootstrap-expect", usage: "bootstrap a cluster once this many new nodes of --join are running, unless one exists; lets all nodes share one configuration and rejoin after losing their directory", fallback: "none", set: setBootstrapExpect},
		text("secret", "secret that all nodes share; needed to listen beyond loopback. Others can see a flag's value: prefer --secret-file", "none", func(c *Config) *string { return &c.Secret }),
		text("secret-file", "file that holds the secret", "none", func(c *Config) *string { return &c.SecretFile }),
		text("token", "lets a new node join without the secret, which it gets and keeps in its directory: see codis node token. Others can see a flag's value: prefer --token-file", "none", func(c *Config) *string { return &c.Token }),
		text("token-file", "file that holds the token; not needed after the first start", "none", func(c *Config) *string { return &c.TokenFile }),
		text("password", "password that clients give with AUTH", "none", func(c *Config) *string { return &c.Password }),
		text("admin-password", "password for who changes the cluster: AUTH admin, the web page, the HTTP API. Others can see a flag's value: prefer --admin-password-file", "--password", func(c *Config) *string { return &c.AdminPassword }),
		text("admin-password-file", "file that holds the admin password", "none", func(c *Config) *string { return &c.AdminPasswordFile }),
		{name: "allow-unprotected", usage: "allow this node to lack the passwords or client certificates that other nodes require; anyone who reaches it bypasses them", fallback: "no", boolean: true, set: func(c *Config, v string) (err error) { c.AllowUnprotected, err = yesNo(v); return err }},
		text("zone", "where the node runs, for reads from the nearest replica", "none", func(c *Config) *string { return &c.Zone }),
		text("tls-cert-file", "certificate of this node, in PEM, for clients and HTTP; it is read again when the file changes", "none", func(c *Config) *string { return &c.TLS.Files.Cert }),
		text("tls-key-file", "its private key", "none", func(c *Config) *string { return &c.TLS.Files.Key }),
		text("tls-ca-cert-file", "authorities that certificates of clients must come from", "none", func(c *Config) *string { return &c.TLS.Files.CA }),
		text("tls-addr", "address for clients that use TLS, beside --addr; a port alone is one of --addr's host. The address of --addr itself: clients must use TLS", "none", func(c *Config) *string { return &c.TLS.Addr }),
		{name: "tls-http", usage: "take HTTPS on --http-addr, and nothing else", fallback: "no", boolean: true, set: func(c *Config, v string) (err error) { c.TLS.HTTP, err = yesNo(v); return err }},
		text("tls-auth-clients", "yes: clients on --tls-addr need a certificate; optional: those that show one need a good one; no", "yes with --tls-ca-cert-file, as in Redis", func(c *Config) *string { return &c.TLS.AuthClients }),
		{name: "loops", usage: "event loops that serve clients", fallback: "half of the cores, at least 1", set: setLoops},
		text("log-level", "debug, info, warn or error", d.LogLevel, func(c *Config) *string { return &c.LogLevel }),
		text("log-format", "text or json", d.LogFormat, func(c *Config) *string { return &c.LogFormat }),
		text("log-file", "file for the log; SIGHUP opens it anew after it was moved away", "the standard error", func(c *Config) *string { return &c.LogFile }),
		text("otlp-endpoint", "URL of a receiver of OpenTelemetry (OTLP over HTTP) for metrics, such as http://127.0.0.1:4318", "$OTEL_EXPORTER_OTLP_ENDPOINT, else none", func(c *Config) *string { return &c.OTLP.Endpoint }),
		{name: "trace-sample", usage: "send that receiver a trace of one request in so many, such as 10000", fallback: "no traces", set: setTraceSample},
		{name: "pprof", usage: "serve Go profiles under /debug/pprof on --http-addr", fallback: "no", boolean: true, set: func(c *Config, v string) (err error) { c.Pprof, err = yesNo(v); return err }},
	}
}

func text(name, usage, fallback string, at func(*Config) *string) field {
	return field{name: name, usage: usage, fallback: fallback, set: func(c *Config, v string) error {
		*at(c) = v
		return nil
	}}
}

func setLoops(c *Config, v string) (err error) {
	if c.Loops, err = strconv.Atoi(v); err != nil {
		return fmt.Errorf("%q is not a number", v)
	}
	return nil
}

func setBootstrapExpect(c *Config, v string) (err error) {
	if c.BootstrapExpect, err = strconv.Atoi(v); err != nil {
		return fmt.Errorf("%q is not a number", v)
	}
	return nil
}

func setTraceSample(c *Config, v string) (err error) {
	if c.OTLP.TraceSample, err = strconv.Atoi(v); err != nil {
		return fmt.Errorf("%q is not a number", v)
	}
	return nil
}

func yesNo(v string) (bool, error) {
	switch v {
	case "yes", "true", "1", "on":
		return true, nil
	case "no", "false", "0", "off":
		return false, nil
	}
	return false, fmt.Errorf("%q is neither yes nor no", v)
}

func splitList(v string) []string {
	var list []string
	for part := range strings.SplitSeq(v, ",") {
		if part = strings.TrimSpace(part); part != "" {
			list = append(list, part)
		}
	}
	return list
}
