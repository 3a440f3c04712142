package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"codis/admin/config"
	"codis/admin/fleet/supervisor"
	"codis/admin/internal/atomicfile"
	"codis/admin/textfile"
	"codis/raftstore"
)

// The paths and the user of the packages.
const (
	SystemConfig  = "/etc/codis/codis.conf"
	systemDir     = "/var/lib/codis"
	systemUser    = "codis"
	SystemBackups = "/var/lib/codis-backups"
)

// header marks a config file that a later attempt may replace, as long as its node has never started.
const header = config.GeneratedHeader

// machine is the local installation.
type machine struct {
	path     string
	progress func(string)
	// options are those of the node. onDisk are the ones in the config file.
	options, onDisk []config.Option
	// hasNode is set if the data directory belongs to a node, whose files must then not change.
	hasNode bool
	// owner is nil unless the node runs as systemUser.
	owner *credential
}

type credential struct{ uid, gid int }

// inspect reads the existing configuration. It returns an error if the request contradicts it.
func inspect(r Request) (*machine, error) {
	path, err := filepath.Abs(r.Path)
	if err != nil {
		return nil, err
	}
	m := &machine{path: path, progress: r.Progress}
	if m.system() && os.Geteuid() != 0 {
		return nil, fmt.Errorf("only root can set up %s; use sudo, or pass --config with a path of your own", path)
	}
	if u, err := user.Lookup(systemUser); err == nil && m.system() {
		uid, _ := strconv.Atoi(u.Uid)
		gid, _ := strconv.Atoi(u.Gid)
		m.owner = &credential{uid, gid}
	}
	data, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	text, err := textfile.Decode(data)
	if err == nil {
		m.onDisk, err = config.ParseOptions(text)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %s: %w", config.ErrInvalid, path, err)
	}
	for _, o := range r.Options {
		m.set(o.Name, normalize(o))
	}
	dir := filepath.Join(filepath.Dir(path), "data")
	if m.system() {
		dir = systemDir
	}
	if m.hasNode = raftstore.HasNode(cmp.Or(m.stored("dir"), dir)); m.hasNode {
		given := m.options
		m.options = slices.Clone(m.onDisk)
		m.set("dir", cmp.Or(m.stored("dir"), dir))
		return m, m.checkUnchanged(given)
	}
	if m.set("dir", cmp.Or(m.option("dir"), m.stored("dir"), dir)); raftstore.HasNode(m.option("dir")) {
		return nil, fmt.Errorf("%s belongs to a node that %s does not describe, so nothing was changed; start it with its own configuration, or pass another --dir", m.option("dir"), path)
	}
	if err := m.checkEmpty(strings.HasPrefix(text, header)); err != nil {
		return nil, err
	}
	if !strings.HasPrefix(text, header) && slices.ContainsFunc(m.onDisk, func(o config.Option) bool { return o.Name != "dir" }) {
		return nil, fmt.Errorf("%s has your own options, so nothing was changed; start the node with them, or move the file away and pass them as flags", path)
	}
	return m, nil
}

// checkEmpty returns an error if the data directory has other content, since it becomes private to the node. generated is set if an
// earlier attempt has written the config file.
func (m *machine) checkEmpty(generated bool) error {
	dir := m.option("dir")
	if dir == systemDir || generated && dir == m.stored("dir") {
		return nil
	}
	entries, _ := os.ReadDir(dir) // it may be missing
	for _, e := range entries {
		if !slices.Contains([]string{"lost+found", "secret", "bootstrap"}, e.Name()) {
			return fmt.Errorf("%s has other content, such as %s, so nothing was changed; pass a new directory, such as --dir %s", dir, e.Name(), filepath.Join(dir, "codis"))
		}
	}
	return nil
}

// backupDir returns the directory for the backups that codis init schedules.
func (m *machine) backupDir() string {
	if m.system() {
		return SystemBackups
	}
	return m.option("dir") + "-backups"
}

// checkUnchanged returns an error unless the existing node has the given options.
func (m *machine) checkUnchanged(given []config.Option) error {
	if len(m.onDisk) == 0 {
		return fmt.Errorf("%s belongs to a node, but %s is missing or empty, so nothing was changed; restore that file, or move the directory away", m.option("dir"), m.path)
	}
	for _, o := range given {
		if o.Value != m.option(o.Name) && !strings.HasPrefix(o.Name, "admin-password") {
			return fmt.Errorf("this machine already has a node, with another --%s, so nothing was changed; edit %s and restart the node", o.Name, m.path)
		}
	}
	return nil
}

// normalize makes a path absolute, because the service runs in another directory, and adds the default port to an address.
func normalize(o config.Option) string {
	switch isPath := o.Name == "dir" || o.Name == "unix" || strings.HasSuffix(o.Name, "-file") || o.Name == "redis-server" && strings.Contains(o.Value, "/"); {
	case isPath && o.Value != "":
		if path, err := filepath.Abs(o.Value); err == nil {
			return path
		}
	case o.Name == "addr" || o.Name == "advertise-addr":
		if host := strings.Trim(o.Value, "[]"); !strings.Contains(host, ":") || net.ParseIP(host) != nil {
			return net.JoinHostPort(host, defaultPort)
		}
	}
	return o.Value
}

func (m *machine) system() bool { return m.path == SystemConfig }

func (m *machine) option(name string) string { return valueOf(m.options, name) }
func (m *machine) stored(name string) string { return valueOf(m.onDisk, name) }

func valueOf(options []config.Option, name string) string {
	if at := slices.IndexFunc(options, func(o config.Option) bool { return o.Name == name }); at >= 0 {
		return options[at].Value
	}
	return ""
}

// set adds or replaces an option, or removes it if the value is empty.
func (m *machine) set(name, value string) {
	m.options = slices.DeleteFunc(m.options, func(o config.Option) bool { return o.Name == name })
	if value != "" {
		m.options = append(m.options, config.Option{Name: name, Value: value})
	}
}

var notInID = regexp.MustCompile(`[^A-Za-z0-9_-]+`)

// complete fills in the options that the operator has left out, and checks them all before anything is written.
func (m *machine) complete(ctx context.Context, address func() (net.IP, error)) error {
	if m.option("addr") == "" {
		ip, err := address()
		if err != nil {
			return err
		}
		m.set("addr", net.JoinHostPort(ip.String(), defaultPort))
	}
	if m.option("id") == "" {
		name, _ := os.Hostname() // without one, the node generates its ID
		name, _, _ = strings.Cut(name, ".")
		m.set("id", cmp.Or(strings.TrimLeft(notInID.ReplaceAllString(name, "-"), "-_"), "node"))
	}
	m.set("servers", cmp.Or(m.option("servers"), "3")) // two for three groups on three machines, and a spare place
	cfg, err := m.load()
	if err != nil {
		return err
	}
	if cfg.TLS.Files.Cert != "" {
		if _, err := cfg.TLS.Files.Pinned(); err != nil {
			return err
		}
	}
	if _, err := supervisor.FindBinary(ctx, cfg.Servers.Executable); err != nil && cfg.Servers.Count > 0 {
		return fmt.Errorf("%w, or --servers 0 for a node without servers", err)
	}
	return nil
}

// load returns the configuration that the node will have, except for its secrets.
func (m *machine) load() (config.Config, error) {
	cfg, err := config.Load(config.Sources{
		Flag:   func(name string) (string, bool) { return m.option(name), m.option(name) != "" },
		Getenv: func(string) (string, bool) { return "", false },
	})
	if err != nil {
		return cfg, err
	}
	if cfg.SecretFile == "" {
		cfg.Secret = cmp.Or(cfg.Secret, "unknown")
	}
	return cfg.Complete()
}

// write stores the secrets and then the config file. Passwords among the options take precedence over those of the invitation.
func (m *machine) write(in raftstore.Invitation) error {
	cfg, err := m.load()
	if err != nil {
		return err
	}
	admin, adminFile := cmp.Or(cfg.AdminPassword, in.AdminPassword), filepath.Join(filepath.Dir(m.path), "admin-password")
	m.set("password", cmp.Or(cfg.Password, in.Password))
	m.set("admin-password", "")
	if m.set("admin-password-file", ""); admin != "" {
		m.set("admin-password-file", adminFile)
	}
	first := []string{"id", "addr", "dir", "servers", "join", "password", "admin-password-file"}
	rank := func(o config.Option) int { return (slices.Index(first, o.Name) + len(first) + 1) % (len(first) + 1) }
	slices.SortStableFunc(m.options, func(a, b config.Option) int { return rank(a) - rank(b) })
	text, err := config.FormatOptions(m.options)
	if err != nil {
		return err
	}
	if own, _ := os.ReadFile(adminFile); len(own) > 0 && m.stored("admin-password-file") != adminFile && strings.TrimSpace(string(own)) != admin {
		return fmt.Errorf("%s has another password, so nothing was changed; move it away, or pass it as --admin-password-file", adminFile)
	}
	for _, f := range []file{
		{path: filepath.Dir(m.path), mode: os.ModeDir | 0o750},
		{path: cfg.Dir, mode: os.ModeDir | 0o700, writable: true},
		{path: SystemBackups, mode: os.ModeDir | 0o700, writable: true},
		// In the data directory, a rotation can replace the secret.
		{path: cfg.OwnSecret(), mode: 0o600, text: in.Secret, writable: true},
		{path: adminFile, mode: 0o640, text: admin + "\n"},
		{path: m.path, mode: 0o640, text: header + text},
	} {
		if f.path == adminFile && admin == "" || f.path == SystemBackups && !m.system() { // the node creates any other backupDir
			continue
		}
		if err := f.write(m.owner); err != nil {
			return err
		}
	}
	m.progress("Wrote " + m.path + ".")
	return nil
}

// file is a file or directory that the node's user may read.
type file struct {
	path, text string
	mode       os.FileMode
	// writable is set if that user also owns it.
	writable bool
}

// write creates a missing directory, or replaces a file atomically.
func (f file) write(owner *credential) error {
	if f.mode.IsDir() {
		if _, err := os.Stat(f.path); err == nil && !f.writable {
			return nil
		}
		if err := os.MkdirAll(f.path, 0o755); err != nil {
			return err
		}
		return f.setAccess(f.path, owner)
	}
	temp, err := os.CreateTemp(filepath.Dir(f.path), ".codis-") // cron and systemd ignore hidden files
	if err != nil {
		return err
	}
	return atomicfile.Commit(temp, f.path, func(out *os.File) error {
		_, err := out.WriteString(f.text)
		return errors.Join(err, f.setAccess(out.Name(), owner))
	})
}

// setAccess gives path the file's mode and owner.
func (f file) setAccess(path string, owner *credential) error {
	if err := os.Chmod(path, f.mode.Perm()); err != nil || owner == nil {
		return err
	}
	if f.writable {
		return os.Chown(path, owner.uid, owner.gid)
	}
	return os.Chown(path, 0, owner.gid)
}
