package supervisor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"codis/raftstore/topology"
)

// redisConf returns a server's config file. It replaces the previous file at every start, and with it any role or
// replication user that CONFIG REWRITE has saved.
func (c Config) redisConf(s *topology.State, m topology.ManagedServer, dir directory) (string, error) {
	host, port, err := net.SplitHostPort(m.Addr)
	if err != nil {
		return "", err
	}
	lines := [][]string{
		// Start as a replica of an unreachable master, so that the server accepts no writes, expires no keys and serves no
		// replicas.
		{"replicaof", "127.0.0.1", "0"},
		append([]string{"bind"}, strings.Fields(cmp.Or(c.Bind, "* -::*"))...),
		{"replica-announce-ip", host},
		{"replica-announce-port", port},         // otherwise a TLS server that replicates without TLS would announce port 0
		{"requirepass", s.ServerPasswords()[0]}, // during a rotation, the old one: CONFIG GET shows it
		{"dir", string(dir)},
		{"pidfile", dir.path(pidFile)},
		{"logfile", dir.path(logFile)},
		{"databases", strconv.Itoa(s.Fleet.Databases)},
		{"appendonly", "yes"},
		{"save", ""},
		{"repl-diskless-sync", "yes"},
		{"repl-diskless-sync-delay", "0"},
	}
	if s.Rotations.Servers.Overlaps() {
		lines = append(lines, append([]string{"user", "default", "on", "~*", "&*", "+@all"}, passwordRules(s)...))
	}
	secured, err := c.useTLS(s)
	if err != nil {
		return "", err
	}
	if secured {
		for _, file := range [][2]string{{"tls-cert-file", dir.path(certFile)}, {"tls-key-file", c.TLS.Key}, {"tls-ca-cert-file", dir.path(caFile)}} {
			path, err := filepath.Abs(file[1])
			if err != nil {
				return "", err
			}
			lines = append(lines, []string{file[0], path})
		}
		lines = append(lines, []string{"tls-port", port}, []string{"tls-auth-clients", "no"})
		port = "0"
	}
	lines = append(lines, []string{"port", port})
	config := committedConfig(s)
	for _, name := range slices.Sorted(maps.Keys(config)) {
		lines = append(lines, append([]string{name}, strings.Fields(config[name])...))
	}
	var text strings.Builder
	text.WriteString("# Generated at every start. To change a setting, run: codis server config set NAME VALUE\n")
	if strings.HasSuffix(m.ID, cLocaleSuffix) {
		text.WriteString(localeLine + " C\n")
	}
	for _, line := range lines {
		text.WriteString(line[0])
		for _, arg := range line[1:] {
			text.WriteString(" " + quote(arg))
		}
		text.WriteByte('\n')
	}
	return text.String(), nil
}

// Command returns the command for a server that is not supervised, and a function that returns the end of its log. The server is
// configured like a managed one of the state s, with the additional config lines in more.
func (c Config) Command(ctx context.Context, s *topology.State, addr, dir, more string) (cmd *exec.Cmd, logTail func() string, err error) {
	binary, err := FindBinary(ctx, c.Executable)
	if err != nil {
		return nil, nil, err
	}
	d := directory(dir)
	conf, err := c.redisConf(s, topology.ManagedServer{Addr: addr}, d)
	if err != nil {
		return nil, nil, err
	}
	if err := c.copyCertificates(s, d); err != nil {
		return nil, nil, err
	}
	cmd = exec.CommandContext(ctx, binary.Path, d.path(confFile))
	cmd.Dir, cmd.Env = dir, append(environment(), cLocale)
	return cmd, d.logTail, os.WriteFile(d.path(confFile), []byte(conf+more), 0o600)
}

// settings returns the values in a server's config file, without their quotes. It is empty if the file is unreadable.
func (d directory) settings() map[string]string {
	values := map[string]string{}
	for line := range strings.Lines(d.read(confFile)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		values[name] = strings.Trim(value, `"`)
	}
	return values
}

// address returns the address that a server was last started with; empty if its config file is unreadable.
func (d directory) address() string {
	values := d.settings()
	host, port := values["replica-announce-ip"], values["replica-announce-port"]
	if host == "" || port == "" {
		return ""
	}
	return net.JoinHostPort(host, port)
}

// awaitsMove reports whether the node's host has changed, and the leader has yet to record a server's new address.
func (c Config) awaitsMove(s *topology.State, m topology.ManagedServer) bool {
	host, _, _ := net.SplitHostPort(m.Addr)
	return s.Format >= topology.AdoptionFormat && c.Host != "" && host != c.Host
}

// committedConfig returns the server settings, excluding any setting that is still being tested, which might keep a server from
// starting.
func committedConfig(s *topology.State) map[string]string { return s.Fleet.ConfigOf("") }

func (c Config) useTLS(s *topology.State) (bool, error) {
	mode, able := s.Settings.Text("backend-tls"), c.TLS.Cert != "" && c.serverFiles(s).CA != ""
	if mode == "yes" && !able {
		return false, errors.New("backend-tls is set, so the node needs --tls-cert-file and --tls-key-file for its servers, and --tls-ca-cert-file or backend-tls-ca-cert-file")
	}
	return mode != "no" && able, nil
}

// quote returns any text as a single redis.conf argument.
func quote(arg string) string {
	out := []byte{'"'}
	for _, b := range []byte(arg) {
		if b < ' ' || b > '~' || b == '"' || b == '\\' {
			out = fmt.Appendf(out, `\x%02x`, b)
		} else {
			out = append(out, b)
		}
	}
	return string(append(out, '"'))
}
