// Package config loads and validates the startup configuration of one node for `codis start`. Flags override environment variables,
// which override the config file. Cluster-wide settings are part of the replicated state instead.
package config

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"codis/admin/textfile"
	"codis/raftstore/topology"
)

// ErrInvalid is wrapped by all errors about missing or invalid values. The wrapping error names the value and the fix.
var ErrInvalid = errors.New("invalid configuration")

// Config is the configuration of one node.
type Config struct {
	// ID is the node ID. If it is empty, the ID stored in Dir is used, or a new one is generated.
	ID string
	// Dir is the data directory, which stores the node's identity, its Raft state and the data of its managed servers.
	Dir string
	// Addr, PeerAddr and HTTPAddr are the listen addresses for clients, other nodes and HTTP. Port 0 selects a free port.
	Addr, PeerAddr, HTTPAddr string
	// Unix is the path of an optional Unix socket for clients.
	Unix string
	// ReloadSocket is the path of an optional Unix socket for `codis node reload`.
	ReloadSocket string
	// ClusterAddr and SentinelAddr are optional listen addresses for Redis Cluster and Sentinel clients.
	ClusterAddr, SentinelAddr string
	// ProxyProtocolFrom lists the networks of the load balancers that may send a PROXY protocol header.
	ProxyProtocolFrom []netip.Prefix
	// TLS configures the node's certificate and the listeners that use it.
	TLS TLS
	// The advertised addresses are the ones that clients and other nodes dial.
	AdvertiseAddr, AdvertisePeerAddr, AdvertiseHTTPAddr string
	// Join lists client addresses of members of the cluster to join. An existing member does not need it.
	Join []string
	// BootstrapExpect is the number of new nodes in Join that bootstrap a cluster if none exists. Zero disables this.
	BootstrapExpect int
	// Rejoin resets the directory if the node finds at startup that it was removed.
	Rejoin bool
	// AllowUnprotected lets this node run without the client authentication that other nodes require.
	AllowUnprotected bool
	// Secret is the cluster secret, shared by all nodes. Without it, a node may listen only on loopback.
	Secret string
	// SecretFile is the file from which Complete reads Secret.
	SecretFile string
	// Token is a join token, with which a new node obtains the secret and stores it in OwnSecret. TokenFile is the file from which
	// Complete reads Token.
	Token, TokenFile string
	// Password, if set, is required from clients with AUTH.
	Password string
	// AdminPassword protects cluster administration. If it is empty, the HTTP API and the dashboard use Password, and any RESP
	// client may make changes. AdminPasswordFile is the file from which Complete reads it.
	AdminPassword, AdminPasswordFile string
	// OldPassword and OldAdminPassword are accepted besides the current passwords during a rotation. OldAdminPasswordFile is the
	// file from which Complete reads OldAdminPassword.
	OldPassword, OldAdminPassword, OldAdminPasswordFile string
	// Zone is the node's availability zone, used to route reads to the nearest replica.
	Zone string
	// Site is the node's site, or empty.
	Site string
	// Servers configures managed servers.
	Servers Servers
	// Loops is the number of event loops; 0 means half of the cores.
	Loops int
	// LogLevel is debug, info, warn or error; LogFormat is text or json.
	LogLevel, LogFormat string
	// Level holds the current level of the Logger; see SetLevel. It has no flag.
	Level *slog.LevelVar
	// LogFile, if set, receives the log instead of standard error.
	LogFile string
	// OTLP configures the export of metrics and traces.
	OTLP OTLP
	// Pprof serves Go profiles on the HTTP address.
	Pprof bool
	// Version is the program version that the node reports to the cluster. It has no flag.
	Version string

	// storedSecret is set if Secret was read from OwnSecret.
	storedSecret bool
	// file is the path of the config file, or empty. generated is the result of Generated.
	file      string
	generated bool
}

// DefaultConfig returns the static defaults. Complete fills in the derived ones.
func DefaultConfig() Config {
	return Config{Dir: "codis-data", Addr: "127.0.0.1:19000", LogLevel: "info", LogFormat: "text", Level: new(slog.LevelVar), Servers: Servers{Port: 7100}}
}

var idPattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.-]{0,63}$`)

// Validate checks a completed Config.
func (c Config) Validate() error {
	return errors.Join(c.validateNames(), c.validateAddresses(), c.validateToken(), c.validatePasswords(), c.validateBootstrap(), c.validateExposure(), c.validateServers(), c.TLS.validate(), c.OTLP.validate())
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

func (c Config) validatePasswords() error {
	for _, p := range []struct{ flag, current, old string }{{"password", c.Password, c.OldPassword}, {"admin-password", c.AdminPassword, c.OldAdminPassword}} {
		if p.old != "" && (p.current == "" || p.current == p.old) {
			return fmt.Errorf("%w: --old-%s needs a different --%[2]s", ErrInvalid, p.flag)
		}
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
	if c.Site != "" && topology.CheckSiteName(c.Site) != nil {
		errs = append(errs, invalid("site", c.Site, "expected up to 64 letters, digits, '.', '_' and '-', other than none"))
	}
	if c.Dir == "" {
		errs = append(errs, invalid("dir", c.Dir, "each node needs its own data directory"))
	}
	if c.Loops < 0 {
		errs = append(errs, invalid("loops", strconv.Itoa(c.Loops), "expected 0 (half of the cores) or more"))
	}
	// sockaddr_un holds 108 bytes on Linux and 104 on the BSDs, including the terminating zero.
	for _, socket := range []flagAddr{{"unix", c.Unix}, {"reload-socket", c.ReloadSocket}} {
		if len(socket.addr) > 103 {
			errs = append(errs, invalid(socket.flag, socket.addr, "a socket path is limited to 103 bytes"))
		}
	}
	if !slices.Contains([]string{"debug", "info", "warn", "error"}, c.LogLevel) {
		errs = append(errs, invalid("log-level", c.LogLevel, "expected debug, info, warn or error"))
	}
	if !slices.Contains([]string{"text", "json"}, c.LogFormat) {
		errs = append(errs, invalid("log-format", c.LogFormat, "expected text or json"))
	}
	return errors.Join(errs...)
}

// flagAddr is an address and the name of the flag that sets it.
type flagAddr struct{ flag, addr string }

func (c Config) bound() []flagAddr {
	all := []flagAddr{{"addr", c.Addr}, {"peer-addr", c.PeerAddr}, {"http-addr", c.HTTPAddr}}
	for _, optional := range []flagAddr{{"tls-addr", c.TLS.Addr}, {"cluster-addr", c.ClusterAddr}, {"sentinel-addr", c.SentinelAddr}} {
		if optional.addr != "" && !(optional.flag == "tls-addr" && c.OnlyTLS()) {
			all = append(all, optional)
		}
	}
	return all
}

// Reached returns the advertised form of ClusterAddr or SentinelAddr: the port of addr on the host of AdvertiseAddr. It returns ""
// if addr is empty or invalid.
func (c Config) Reached(addr string) string {
	host, _, err := net.SplitHostPort(c.AdvertiseAddr)
	_, port, addrErr := net.SplitHostPort(addr)
	if err != nil || addrErr != nil {
		return ""
	}
	return net.JoinHostPort(host, port)
}

func (c Config) advertised() []flagAddr {
	return []flagAddr{{"advertise-addr", c.AdvertiseAddr}, {"advertise-peer-addr", c.AdvertisePeerAddr}, {"advertise-http-addr", c.AdvertiseHTTPAddr}}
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

// validateExposure restricts a node without a secret to loopback. Otherwise one forged message on the peer port could halt the
// cluster permanently, and anyone could change the topology through the client port.
func (c Config) validateExposure() error {
	if c.Secret != "" || c.Token != "" {
		return nil
	}
	for _, b := range c.bound() {
		if host, _, err := split(b.addr); err == nil && !loopback(host) {
			return invalid(b.flag, b.addr, "a non-loopback address requires a cluster secret, or anyone who reaches the port could take over the cluster; "+
				"set the same secret on all nodes with --secret-file, CODIS_SECRET or --secret, use codis init and codis join, or listen on 127.0.0.1")
		}
	}
	return nil
}

// errList is returned for a list of addresses. Operators may set CODIS_ADDR to a list for the admin commands, but codis start reads
// the same variable.
var errList = errors.New("expected one listen address, got a list; codis start reads CODIS_ADDR as its listen address, so unset it or pass the flag")

func invalid(flag, value, why string) error {
	if at := strings.LastIndexByte(value, '@'); at >= 0 && (strings.HasSuffix(flag, "addr") || flag == "join") { // a URL may have a password
		value = "..." + value[at:]
	}
	return fmt.Errorf("%w: --%s %q: %s", ErrInvalid, flag, value, why)
}

// split splits an address into host and port, and validates the port.
func split(addr string) (host string, port int, err error) {
	host, text, err := net.SplitHostPort(addr)
	if strings.Contains(addr, ",") {
		return "", 0, errList
	}
	if err != nil || strings.ContainsAny(host, "/@") {
		return "", 0, errors.New("expected host:port")
	}
	port, err = strconv.Atoi(text)
	if err != nil || port < 0 || port > 65535 {
		return "", 0, fmt.Errorf("%q is not a port (0 to 65535)", text)
	}
	return host, port, nil
}

// loopback reports whether host is a loopback address or localhost. Other names do not qualify, because DNS records can change.
func loopback(host string) bool {
	ip := net.ParseIP(host)
	return host == "localhost" || ip != nil && ip.IsLoopback()
}

func wildcard(host string) bool {
	ip := net.ParseIP(host)
	return host == "" || ip != nil && ip.IsUnspecified()
}

// Offsets of the default peer and HTTP ports from the client port.
const (
	peerPortOffset = 10000
	httpPortOffset = 20000
)

// Complete reads the secret files, fills in derived values and validates the result. It is idempotent.
func (c Config) Complete() (Config, error) {
	if err := errors.Join(c.readOwnSecret(), c.readSecrets()); err != nil {
		return Config{}, err
	}
	if _, err := os.Stat(c.OwnSecret()); c.generated && c.Secret == "" && c.Token == "" && errors.Is(err, os.ErrNotExist) && c.CheckBootstrap() != nil {
		return Config{}, c.CheckBootstrap()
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
		c.Loops = max(1, runtime.GOMAXPROCS(0)/2) // GOMAXPROCS reflects a container's CPU quota
	}
	return c, c.Validate()
}

// OwnSecret returns the path of the file that stores the secret from a join token or a rotation.
func (c Config) OwnSecret() string { return filepath.Join(c.Dir, "secret") }

// SecretIsStored reports whether Complete has read Secret from OwnSecret, because none is configured.
func (c Config) SecretIsStored() bool { return c.storedSecret }

// readOwnSecret reads OwnSecret unless a secret is configured. If the file exists, the token is no longer needed and is cleared.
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
	c.Secret, c.storedSecret, c.Token, c.TokenFile = string(data), true, "", ""
	return nil
}

// readSecrets reads secrets from their files. It clears the file names, so that a second call has no effect.
func (c *Config) readSecrets() error {
	for _, f := range []struct {
		flag         string
		secret, file *string
	}{
		{"secret", &c.Secret, &c.SecretFile}, {"token", &c.Token, &c.TokenFile},
		{"admin-password", &c.AdminPassword, &c.AdminPasswordFile}, {"old-admin-password", &c.OldAdminPassword, &c.OldAdminPasswordFile},
	} {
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
		if strings.Contains(*f.secret, "\n") && strings.HasSuffix(f.flag, "password") {
			return invalid(f.flag+"-file", *f.file, "the file has more than one line")
		}
		*f.file = ""
	}
	return nil
}

// Bound returns a copy of c in which port 0, in listen and advertised addresses, is replaced with the port actually bound.
func (c Config) Bound(client, peer, http string) Config {
	for _, a := range []struct {
		bind, advertise *string
		real            string
	}{
		{&c.Addr, &c.AdvertiseAddr, client}, {&c.PeerAddr, &c.AdvertisePeerAddr, peer}, {&c.HTTPAddr, &c.AdvertiseHTTPAddr, http},
	} {
		_, port, err := net.SplitHostPort(a.real)
		if err != nil {
			continue // unreachable: the address comes from a listener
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

// SetLevel changes the Logger's level. name is a valid LogLevel or a value of the log-level setting.
func (c Config) SetLevel(name string) {
	var level slog.Level
	if err := level.UnmarshalText([]byte(name)); err != nil { // the value "start" restores the configured level
		_ = level.UnmarshalText([]byte(c.LogLevel))
	}
	c.Level.Set(level)
}

// Logger returns a logger with the configured format and level.
func (c Config) Logger(out io.Writer) *slog.Logger {
	c.SetLevel(c.LogLevel)
	options := &slog.HandlerOptions{Level: c.Level}
	if c.LogFormat == "json" {
		return slog.New(slog.NewJSONHandler(out, options))
	}
	return slog.New(slog.NewTextHandler(out, options))
}
