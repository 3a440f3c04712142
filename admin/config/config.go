// Package config holds the configuration of one node and the rules for its values. They
// come from flags, environment variables and a config file; a flag overrides a variable,
// and a variable overrides the file. Settings of the whole cluster are not here, since
// they live in the replicated state. `codis start` reads it.
package config

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"codis/admin/textfile"
)

// ErrInvalid is returned, wrapped, when a value is missing, malformed or against a rule.
// The text says which one, and what to do.
var ErrInvalid = errors.New("invalid configuration")

// Config is the configuration of one node.
type Config struct {
	// ID names the node; empty means the one kept in Dir, or a new one.
	ID string
	// Dir keeps the node's identity and its part of the replicated state.
	Dir string
	// Addr, PeerAddr and HTTPAddr are the addresses that the node listens on for
	// clients, for other nodes and for HTTP. Port 0 picks a free one.
	Addr, PeerAddr, HTTPAddr string
	// Unix is the path of a further socket for clients; empty means none.
	Unix string
	// ClusterAddr and SentinelAddr are the addresses for clients in cluster mode and for those
	// that ask a Sentinel; empty means none.
	ClusterAddr, SentinelAddr string
	// TLS says which certificate the node has, and where it is used.
	TLS TLS
	// The advertised addresses are those by which clients and other nodes connect.
	AdvertiseAddr, AdvertisePeerAddr, AdvertiseHTTPAddr string
	// Join lists client addresses of members of the cluster to join. A node that was a
	// member before needs none.
	Join []string
	// BootstrapExpect is the number of new nodes at Join that create a cluster if they find none; 0 means never.
	BootstrapExpect int
	// AllowUnprotected accepts that this node lacks client authentication that other nodes have.
	AllowUnprotected bool
	// Secret is shared by all nodes; without it a node listens on loopback only.
	Secret string
	// SecretFile is the file from which Complete reads Secret.
	SecretFile string
	// Token lets a new node join that has no Secret: it gets that from the cluster, and keeps it in
	// OwnSecret. TokenFile is the file from which Complete reads Token.
	Token, TokenFile string
	// Password is the one that clients must give with AUTH; empty means that they need none.
	Password string
	// AdminPassword is the operator's password. It opens the HTTP API and the page; there,
	// an empty one means Password. Over RESP it is needed for changes; there, an empty one
	// means that every client may make them. AdminPasswordFile is the file from which
	// Complete reads it.
	AdminPassword, AdminPasswordFile string
	// Zone is where the node runs, for reads from the nearest replica.
	Zone string
	// Servers configures managed servers.
	Servers Servers
	// Loops is the number of event loops; 0 means half of the cores.
	Loops int
	// LogLevel is debug, info, warn or error; LogFormat is text or json.
	LogLevel, LogFormat string
	// Level is that of the Logger while the node runs, see SetLevel. No flag sets it.
	Level *slog.LevelVar
	// LogFile takes the log instead of the standard error.
	LogFile string
	// OTLP says where metrics and traces are sent.
	OTLP OTLP
	// Pprof serves Go profiles on the HTTP address.
	Pprof bool
	// Version is that of the program, which the node tells others. No flag sets it.
	Version string
}

// DefaultConfig returns the defaults; Complete fills in those that depend on
// other values.
func DefaultConfig() Config {
	return Config{Dir: "codis-data", Addr: "127.0.0.1:19000", LogLevel: "info", LogFormat: "text", Level: new(slog.LevelVar), Servers: Servers{Port: 7100}}
}

var idPattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.-]{0,63}$`)

// Validate checks a complete Config and changes nothing.
func (c Config) Validate() error {
	return errors.Join(c.validateNames(), c.validateAddresses(), c.validateToken(), c.validateBootstrap(), c.validateExposure(), c.validateServers(), c.TLS.validate(), c.OTLP.validate())
}

func (c Config) validateToken() error {
	switch {
	case c.Token != "" && c.Secret != "":
		return fmt.Errorf("%w: --token and --secret are mutually exclusive", ErrInvalid)
	case c.Token != "" && len(c.Join) == 0:
		return fmt.Errorf("%w: --token needs --join, the address of a node of the cluster", ErrInvalid)
	}
	return nil
}

func (c Config) validateBootstrap() error {
	nodes := map[string]bool{c.AdvertiseAddr: true}
	for _, addr := range c.Join {
		nodes[addr] = true
	}
	switch value := strconv.Itoa(c.BootstrapExpect); {
	case c.BootstrapExpect < 0:
		return invalid("bootstrap-expect", value, "expected the number of initial nodes, such as 3")
	case c.BootstrapExpect > len(nodes):
		return invalid("bootstrap-expect", value, "--join must list the client address of each of these nodes")
	}
	return nil
}

func (c Config) validateNames() error {
	var errs []error
	if c.ID != "" && !idPattern.MatchString(c.ID) {
		errs = append(errs, invalid("id", c.ID, "expected up to 64 letters, digits, '.', '_' and '-', starting with a letter or digit"))
	}
	if c.Dir == "" {
		errs = append(errs, invalid("dir", c.Dir, "each node needs its own data directory"))
	}
	if c.Loops < 0 {
		errs = append(errs, invalid("loops", strconv.Itoa(c.Loops), "expected 0 (half of the cores) or more"))
	}
	// The kernel's sockaddr_un holds 108 bytes, the last one a zero; 104 on BSDs.
	if len(c.Unix) > 103 {
		errs = append(errs, invalid("unix", c.Unix, "a socket path is limited to 103 bytes"))
	}
	if !slices.Contains([]string{"debug", "info", "warn", "error"}, c.LogLevel) {
		errs = append(errs, invalid("log-level", c.LogLevel, "expected debug, info, warn or error"))
	}
	if !slices.Contains([]string{"text", "json"}, c.LogFormat) {
		errs = append(errs, invalid("log-format", c.LogFormat, "expected text or json"))
	}
	return errors.Join(errs...)
}

// named is an address with the flag that sets it.
type named struct{ flag, addr string }

func (c Config) bound() []named {
	all := []named{{"addr", c.Addr}, {"peer-addr", c.PeerAddr}, {"http-addr", c.HTTPAddr}}
	for _, door := range []named{{"tls-addr", c.TLS.Addr}, {"cluster-addr", c.ClusterAddr}, {"sentinel-addr", c.SentinelAddr}} {
		if door.addr != "" && !(door.flag == "tls-addr" && c.OnlyTLS()) {
			all = append(all, door)
		}
	}
	return all
}

// Reached returns the address by which clients reach ClusterAddr or SentinelAddr: its port, on
// the host of AdvertiseAddr. It is empty if there is no such address.
func (c Config) Reached(door string) string {
	host, _, err := net.SplitHostPort(c.AdvertiseAddr)
	_, port, doorErr := net.SplitHostPort(door)
	if err != nil || doorErr != nil {
		return ""
	}
	return net.JoinHostPort(host, port)
}

func (c Config) advertised() []named {
	return []named{{"advertise-addr", c.AdvertiseAddr}, {"advertise-peer-addr", c.AdvertisePeerAddr}, {"advertise-http-addr", c.AdvertiseHTTPAddr}}
}

func (c Config) validateAddresses() error {
	var errs []error
	taken := map[string]string{}
	for _, b := range c.bound() {
		_, port, err := split(b.addr)
		if err != nil {
			errs = append(errs, invalid(b.flag, b.addr, err.Error()))
			continue
		}
		if other, ok := taken[b.addr]; ok && port != 0 {
			errs = append(errs, invalid(b.flag, b.addr, "--"+other+" has the same address"))
		}
		taken[b.addr] = b.flag
	}
	for i, a := range c.advertised() {
		host, _, err := split(a.addr)
		switch {
		case err != nil:
			errs = append(errs, invalid(a.flag, a.addr, err.Error()))
		case wildcard(host):
			errs = append(errs, invalid(a.flag, a.addr, fmt.Sprintf(
				"cannot advertise a wildcard address: --%s listens on all interfaces, so set --%s to a reachable address",
				c.bound()[i].flag, a.flag)))
		}
	}
	for _, j := range c.Join {
		host, port, err := split(j)
		if err == nil && (host == "" || port == 0) {
			err = errors.New("expected the client address of a node, as host:port")
		}
		if err != nil {
			errs = append(errs, invalid("join", j, err.Error()))
		}
	}
	return errors.Join(errs...)
}

// validateExposure keeps a node without a secret on loopback. On the peer port one forged
// message could stop the cluster for good, and on the client port anyone could change the
// table.
func (c Config) validateExposure() error {
	if c.Secret != "" || c.Token != "" {
		return nil
	}
	for _, b := range c.bound() {
		if host, _, err := split(b.addr); err == nil && !loopback(host) {
			return invalid(b.flag, b.addr, "a non-loopback address requires a cluster secret, or anyone who reaches the port could take over the cluster; "+
				"set the same secret on all nodes with --secret-file, CODIS_SECRET or --secret, join with a --token from codis node token, or listen on 127.0.0.1")
		}
	}
	return nil
}

// errList is returned when an address is a list. Operators may set CODIS_ADDR to a list
// for the commands that ask nodes, and codis start reads that variable too.
var errList = errors.New("expected one listen address, got a list; codis start reads CODIS_ADDR as its listen address, so unset it or pass the flag")

func invalid(flag, value, why string) error {
	return fmt.Errorf("%w: --%s %q: %s", ErrInvalid, flag, value, why)
}

// split divides an address into host and port, and checks the port.
func split(addr string) (host string, port int, err error) {
	host, text, err := net.SplitHostPort(addr)
	if strings.Contains(addr, ",") {
		return "", 0, errList
	}
	if err != nil {
		return "", 0, errors.New("expected host:port")
	}
	port, err = strconv.Atoi(text)
	if err != nil || port < 0 || port > 65535 {
		return "", 0, fmt.Errorf("%q is not a port (0 to 65535)", text)
	}
	return host, port, nil
}

// loopback says whether a host can be reached from this machine only. Names other than
// localhost do not count: their addresses may change.
func loopback(host string) bool {
	ip := net.ParseIP(host)
	return host == "localhost" || ip != nil && ip.IsLoopback()
}

func wildcard(host string) bool {
	ip := net.ParseIP(host)
	return host == "" || ip != nil && ip.IsUnspecified()
}

// The default ports are this far above the client port.
const (
	peerPortOffset = 10000
	httpPortOffset = 20000
)

// Complete reads the files of secrets, fills in the values that depend on others, and
// validates the result. Completing a complete Config changes nothing.
func (c Config) Complete() (Config, error) {
	if err := errors.Join(c.readOwnSecret(), c.readSecrets()); err != nil {
		return Config{}, err
	}
	host, port, err := split(c.Addr)
	if err != nil {
		return Config{}, invalid("addr", c.Addr, err.Error())
	}
	derived := []struct {
		flag   string
		addr   *string
		offset int
	}{{"peer-addr", &c.PeerAddr, peerPortOffset}, {"http-addr", &c.HTTPAddr, httpPortOffset}}
	for _, d := range derived {
		if *d.addr != "" {
			continue
		}
		p := 0
		if port != 0 {
			p = port + d.offset
		}
		if p > 65535 {
			return Config{}, invalid(d.flag, "", fmt.Sprintf(
				"the default (client port plus %d) is out of range: set --%s", d.offset, d.flag))
		}
		*d.addr = net.JoinHostPort(host, strconv.Itoa(p))
	}
	c.TLS.complete(host)
	for _, a := range []struct{ advertise, bind *string }{
		{&c.AdvertiseAddr, &c.Addr}, {&c.AdvertisePeerAddr, &c.PeerAddr}, {&c.AdvertiseHTTPAddr, &c.HTTPAddr},
	} {
		if *a.advertise == "" {
			*a.advertise = *a.bind
		}
	}
	if c.Loops == 0 {
		c.Loops = max(1, runtime.GOMAXPROCS(0)/2) // in a container that is its quota
	}
	return c, c.Validate()
}

// OwnSecret is the file in Dir that holds the secret which the node got for its token.
func (c Config) OwnSecret() string { return filepath.Join(c.Dir, "secret") }

// readOwnSecret reads OwnSecret if no secret is given. The token has done its work then.
func (c *Config) readOwnSecret() error {
	if c.Secret != "" || c.SecretFile != "" {
		return nil
	}
	data, err := os.ReadFile(c.OwnSecret())
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read the stored cluster secret: %w", err)
	}
	c.Secret, c.Token, c.TokenFile = string(data), "", ""
	return nil
}

// readSecrets reads secrets from their files. It clears the names of the files, so that a
// second call does nothing.
func (c *Config) readSecrets() error {
	for _, f := range []struct {
		flag         string
		secret, file *string
	}{{"secret", &c.Secret, &c.SecretFile}, {"token", &c.Token, &c.TokenFile}, {"admin-password", &c.AdminPassword, &c.AdminPasswordFile}} {
		if *f.file == "" {
			continue
		}
		if *f.secret != "" {
			return fmt.Errorf("%w: --%s and --%s-file are mutually exclusive", ErrInvalid, f.flag, f.flag)
		}
		data, err := os.ReadFile(*f.file)
		if err != nil {
			return fmt.Errorf("--%s-file: %w", f.flag, err)
		}
		text, err := textfile.Decode(data)
		if err != nil {
			return invalid(f.flag+"-file", *f.file, err.Error())
		}
		if *f.secret = strings.TrimSpace(text); *f.secret == "" {
			return invalid(f.flag+"-file", *f.file, "the file is empty")
		}
		*f.file = ""
	}
	return nil
}

// Bound returns the Config with the ports that were really bound, where the port was 0.
// This also applies to the advertised addresses.
func (c Config) Bound(client, peer, http string) Config {
	for _, a := range []struct {
		bind, advertise *string
		real            string
	}{
		{&c.Addr, &c.AdvertiseAddr, client}, {&c.PeerAddr, &c.AdvertisePeerAddr, peer}, {&c.HTTPAddr, &c.AdvertiseHTTPAddr, http},
	} {
		_, port, err := net.SplitHostPort(a.real)
		if err != nil {
			continue // can't happen: the address comes from package net
		}
		host, old, err := split(*a.bind)
		if err == nil && old == 0 {
			*a.bind = net.JoinHostPort(host, port)
		}
		if host, old, err = split(*a.advertise); err == nil && old == 0 {
			*a.advertise = net.JoinHostPort(host, port)
		}
	}
	return c
}

// SetLevel changes what the Logger logs, by a value of LogLevel, which has been checked, or of the setting log-level.
func (c Config) SetLevel(name string) {
	var level slog.Level
	if err := level.UnmarshalText([]byte(name)); err != nil { // start
		_ = level.UnmarshalText([]byte(c.LogLevel))
	}
	c.Level.Set(level)
}

// Logger returns the logger that the Config asks for.
func (c Config) Logger(out io.Writer) *slog.Logger {
	c.SetLevel(c.LogLevel)
	options := &slog.HandlerOptions{Level: c.Level}
	if c.LogFormat == "json" {
		return slog.New(slog.NewJSONHandler(out, options))
	}
	return slog.New(slog.NewTextHandler(out, options))
}
