package config

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"
)

// Flags returns a flag for each field, and --config.
func Flags() []cli.Flag {
	flags := []cli.Flag{&cli.StringFlag{Name: FileFlag, Usage: "Config file with one \"flag-name value\" per line [$CODIS_CONFIG]"}}
	for _, f := range fields() {
		// The help text mentions the variable, but Load reads it rather than the cli library, so that an error can name the value's
		// source.
		usage := f.usage + " [$" + f.env() + "]"
		if f.boolean {
			flags = append(flags, &cli.BoolFlag{Name: f.name, Usage: usage, DefaultText: f.fallback})
			continue
		}
		flags = append(flags, &cli.StringFlag{Name: f.name, Usage: usage, DefaultText: f.fallback})
	}
	return flags
}

// FromCLI loads and completes the Config of a command that uses Flags. Each call reads the files again.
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
		Usage:       "Run a node in the foreground",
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

An existing member reconnects automatically: codis start --dir n2 --addr 127.0.0.1:19001

In production, give all nodes the same list. They can then start in any order,
and a node that has lost its directory rejoins instead of bootstrapping:

   codis start --bootstrap-expect 3 --join 10.0.0.1:19000,10.0.0.2:19000,10.0.0.3:19000 ...

To listen beyond this machine, give all nodes the same secret:

   codis start --dir /var/lib/codis --addr 10.0.0.1:19000 --secret-file /etc/codis/secret

Each flag can also be given as the environment variable shown with it, or as a
line "name value" in the file that --config names ("addr 10.0.0.1:19000"; lines
that begin with # are comments). Precedence: flags, environment variables, config
file. CODIS_ADDR is the listen address here; other commands read it as the list of
nodes to connect to.

With a certificate, clients can connect with TLS, and the dashboard can use HTTPS:

   codis start --tls-cert-file node.crt --tls-key-file node.key --tls-addr 10.0.0.1:6380 --tls-http ...

SIGTERM or Ctrl-C stops the node gracefully; a second signal stops it immediately.
SIGHUP reloads the certificate and passwords from their files and from --config,
and reopens the log file. codis node reload does the same, and reports the result.`

// field is a configuration option. It can be set with the flag --name, the environment variable CODIS_NAME, or the line "name
// value" in the config file.
type field struct {
	name     string
	usage    string
	fallback string // the default shown in the help
	boolean  bool
	set      func(*Config, string) error
}

// env returns the name of the environment variable.
func (f field) env() string {
	return "CODIS_" + strings.ToUpper(strings.ReplaceAll(f.name, "-", "_"))
}

// fields returns the table of all options.
func fields() []field {
	d := DefaultConfig()
	return []field{
		text("id", "Node ID, stored in the data directory on first start", "generated", func(c *Config) *string { return &c.ID }),
		text("dir", "Data directory for the node's identity, Raft state and managed servers", d.Dir, func(c *Config) *string { return &c.Dir }),
		text("addr", "Listen address for clients", d.Addr, func(c *Config) *string { return &c.Addr }),
		text("unix", "Path of an additional Unix socket for clients", "none", func(c *Config) *string { return &c.Unix }),
		text("reload-socket", "Path of a Unix socket for codis node reload; the systemd unit sets it", "none", func(c *Config) *string { return &c.ReloadSocket }),
		text("cluster-addr", "Additional listen address for Redis Cluster clients", "none", func(c *Config) *string { return &c.ClusterAddr }),
		text("sentinel-addr", "Listen address for Sentinel clients", "none", func(c *Config) *string { return &c.SentinelAddr }),
		{name: "proxy-protocol-from", usage: "Accept the PROXY protocol (v1 and v2) on the client ports from load balancers at these comma-separated IP addresses or CIDR ranges", fallback: "none",
			set: func(c *Config, v string) (err error) { c.ProxyProtocolFrom, err = networks(v); return err }},
		text("peer-addr", "Listen address for other nodes", "client port + 10000", func(c *Config) *string { return &c.PeerAddr }),
		text("http-addr", "Listen address for the dashboard, HTTP API, health checks and metrics", "client port + 20000", func(c *Config) *string { return &c.HTTPAddr }),
		text("advertise-addr", "Client address to advertise to clients and other nodes", "--addr", func(c *Config) *string { return &c.AdvertiseAddr }),
		text("advertise-peer-addr", "Peer address to advertise to other nodes", "--peer-addr", func(c *Config) *string { return &c.AdvertisePeerAddr }),
		text("advertise-http-addr", "HTTP address to advertise", "--http-addr", func(c *Config) *string { return &c.AdvertiseHTTPAddr }),
		{name: "join", usage: "Join a cluster through these comma-separated client addresses, tried in order. Ignored once the node is a member", fallback: "bootstrap a new cluster",
			set: func(c *Config, v string) error { c.Join = splitList(v); return nil }},
		number("bootstrap-expect", "Bootstrap a cluster once this many new nodes of --join are running, unless one exists; lets all nodes share one configuration and rejoin after losing their directory", "none", func(c *Config) *int { return &c.BootstrapExpect }),
		{name: "rejoin", usage: "Reset and rejoin if the node finds at startup that it was removed, as a pod with an old volume does; keeps all Redis data", fallback: "no", boolean: true, set: func(c *Config, v string) (err error) { c.Rejoin, err = yesNo(v); return err }},
		text("secret", "Cluster secret shared by all nodes; required for non-loopback addresses. Flags appear in the process list: prefer --secret-file", "none", func(c *Config) *string { return &c.Secret }),
		text("secret-file", "Read the cluster secret from this file", "none", func(c *Config) *string { return &c.SecretFile }),
		text("token", "Join with a token from codis node token; the node then receives and stores the secret. Flags appear in the process list: prefer --token-file", "none", func(c *Config) *string { return &c.Token }),
		text("token-file", "Read the join token from this file; needed only on first start", "none", func(c *Config) *string { return &c.TokenFile }),
		text("password", "Require clients to AUTH with this password", "none", func(c *Config) *string { return &c.Password }),
		text("admin-password", "Require this password for cluster administration (AUTH admin, dashboard, HTTP API). Flags appear in the process list: prefer --admin-password-file", "--password", func(c *Config) *string { return &c.AdminPassword }),
		text("admin-password-file", "Read the admin password from this file", "none", func(c *Config) *string { return &c.AdminPasswordFile }),
		text("old-password", "Also accept this previous --password, while clients change over", "none", func(c *Config) *string { return &c.OldPassword }),
		text("old-admin-password", "Also accept this previous admin password. Flags appear in the process list: prefer --old-admin-password-file", "none", func(c *Config) *string { return &c.OldAdminPassword }),
		text("old-admin-password-file", "Read the previous admin password from this file", "none", func(c *Config) *string { return &c.OldAdminPasswordFile }),
		{name: "allow-unprotected", usage: "Allow this node to lack the passwords or client certificates that other nodes require; anyone who reaches it bypasses them", fallback: "no", boolean: true, set: func(c *Config, v string) (err error) { c.AllowUnprotected, err = yesNo(v); return err }},
		text("zone", "Availability zone of the node, for reads from the nearest replica and for placing managed servers", "none", func(c *Config) *string { return &c.Zone }),
		{name: "site", usage: "Site of the node, such as a region; only the primary site has voters and masters", fallback: "none", set: func(c *Config, v string) error { c.Site = strings.ToLower(v); return nil }},
		number("servers", "Run up to this many Redis servers under --dir; codis scale starts them, and they outlive the node", "0", func(c *Config) *int { return &c.Servers.Count }),
		number("server-port", "First port of the managed servers, which listen on the host of --addr", strconv.Itoa(d.Servers.Port), func(c *Config) *int { return &c.Servers.Port }),
		text("redis-server", "Executable of the managed servers", "redis-server or valkey-server from PATH", func(c *Config) *string { return &c.Servers.Executable }),
		text("tls-cert-file", "PEM certificate for client and HTTP connections; reloaded when the file changes", "none", func(c *Config) *string { return &c.TLS.Files.Cert }),
		text("tls-key-file", "Private key for --tls-cert-file", "none", func(c *Config) *string { return &c.TLS.Files.Key }),
		text("tls-ca-cert-file", "CA certificates for verifying clients", "none", func(c *Config) *string { return &c.TLS.Files.CA }),
		text("tls-addr", "Additional listen address for TLS clients; a bare port uses the host of --addr. Set it equal to --addr to require TLS", "none", func(c *Config) *string { return &c.TLS.Addr }),
		{name: "tls-http", usage: "Serve only HTTPS on --http-addr", fallback: "no", boolean: true, set: func(c *Config, v string) (err error) { c.TLS.HTTP, err = yesNo(v); return err }},
		text("tls-auth-clients", "Require client certificates on --tls-addr: yes, optional (verify if presented) or no", "yes with --tls-ca-cert-file, as in Redis", func(c *Config) *string { return &c.TLS.AuthClients }),
		number("loops", "Number of event loops that serve clients", "half of the cores, at least 1", func(c *Config) *int { return &c.Loops }),
		text("log-level", "Log level: debug, info, warn or error", d.LogLevel, func(c *Config) *string { return &c.LogLevel }),
		text("log-format", "Log format: text or json", d.LogFormat, func(c *Config) *string { return &c.LogFormat }),
		text("log-file", "Log to this file; SIGHUP reopens it after rotation", "standard error", func(c *Config) *string { return &c.LogFile }),
		text("otlp-endpoint", "Export metrics to this OpenTelemetry (OTLP/HTTP) URL, such as http://127.0.0.1:4318", "$OTEL_EXPORTER_OTLP_ENDPOINT, else none", func(c *Config) *string { return &c.OTLP.Endpoint }),
		number("trace-sample", "Export a trace for one in N requests, such as 10000", "no traces", func(c *Config) *int { return &c.OTLP.TraceSample }),
		{name: "pprof", usage: "Serve Go profiles under /debug/pprof on --http-addr", fallback: "no", boolean: true, set: func(c *Config, v string) (err error) { c.Pprof, err = yesNo(v); return err }},
	}
}

func text(name, usage, fallback string, at func(*Config) *string) field {
	return field{name: name, usage: usage, fallback: fallback, set: func(c *Config, v string) error {
		*at(c) = v
		return nil
	}}
}

func number(name, usage, fallback string, at func(*Config) *int) field {
	return field{name: name, usage: usage, fallback: fallback, set: func(c *Config, v string) (err error) {
		if *at(c), err = strconv.Atoi(v); err != nil {
			return fmt.Errorf("%q is not a number", v)
		}
		return nil
	}}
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

// networks parses a list of IP addresses and CIDR ranges.
func networks(v string) (list []netip.Prefix, err error) {
	for _, item := range splitList(v) {
		network, err := netip.ParsePrefix(item)
		if addr, addrErr := netip.ParseAddr(item); addrErr == nil {
			network, err = addr.Unmap().Prefix(addr.Unmap().BitLen())
		}
		if err != nil || network.Addr().Is4In6() {
			return nil, fmt.Errorf("%q is not an IP address or a CIDR range, such as 10.0.0.9 or 10.0.1.0/24", item)
		}
		list = append(list, network)
	}
	return list, nil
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
