package cli

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"slices"
	"strings"

	ucli "github.com/urfave/cli/v2"

	"codis/admin/config"
	"codis/admin/internal/setup"
	"codis/router/resp"
	"codis/router/secure"
)

// systemConfig is where the packages install the node's config file.
const systemConfig = setup.SystemConfig

// NodeAddrs returns the comma-separated addresses that a command connects to: --addr or
// CODIS_ADDR if set, otherwise the address of the local node.
func NodeAddrs(c *ucli.Context) (string, error) {
	if c.IsSet("addr") {
		nodes, err := parseNodes(c.String("addr"))
		var addrs []string
		for _, node := range nodes {
			addrs = append(addrs, node.Addr)
		}
		return strings.Join(addrs, ","), err
	}
	if path := os.Getenv("CODIS_CONFIG"); path != "" {
		return config.LocalAddr(path)
	}
	return fallbackAddr(defaultAddr, systemConfig)
}

// fallbackAddr returns the preferred address if something listens on it, and otherwise the address in the config file at path. This
// keeps a command meant for a running demo from reaching the installed node.
func fallbackAddr(preferred, path string) (string, error) {
	addr, err := config.LocalAddr(path)
	if addr == preferred || errors.Is(err, os.ErrNotExist) {
		return preferred, nil
	}
	if conn, err := net.DialTimeout("tcp", preferred, dialTimeout); err == nil {
		return preferred, conn.Close()
	}
	if err != nil {
		return "", fmt.Errorf("no node listens on %s, and the local node's address is unknown (%w); set --addr or CODIS_ADDR", preferred, err)
	}
	return addr, nil
}

// parseNodes parses the value of --addr. Each element is host:port, or a URL as for redis-cli -u. Errors never show a password.
func parseNodes(list string) (nodes []resp.ClientOptions, _ error) {
	for addr := range strings.SplitSeq(list, ",") {
		if addr = strings.TrimSpace(addr); !strings.Contains(addr, "://") && !strings.Contains(addr, "@") {
			nodes = append(nodes, resp.ClientOptions{Addr: addr})
			continue
		}
		u, err := url.Parse(addr)
		if err != nil || u.Scheme != "redis" && u.Scheme != "rediss" || u.Hostname() == "" || strings.Contains(u.Path+u.RawQuery+u.Fragment, "@") {
			return nil, usagef("--addr takes host:port or redis://[user:password@]host[:port], with the password percent-encoded; rediss:// selects TLS")
		}
		node := resp.ClientOptions{Addr: net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "19000")), TLS: secure.Client{On: u.Scheme == "rediss"}}
		if password, named := u.User.Password(); named {
			node.User, node.Password = u.User.Username(), password
		} else {
			node.Password = u.User.Username()
		}
		nodes = append(nodes, node)
	}
	return nodes, nil
}

// clientOptions returns the options for a node. Flags take precedence over a URL in --addr. Without either, the local node's
// config file supplies the password and TLS settings, for that node only.
func (s *session) clientOptions(addr string) resp.ClientOptions {
	c := s.c
	given := resp.ClientOptions{Addr: addr, User: c.String("user"), Password: c.String("password"), TLS: secure.Client{
		On: c.Bool("tls"), Name: c.String("sni"), Files: secure.Files{CA: c.String("cacert"), Cert: c.String("cert"), Key: c.String("key")},
	}}
	nodes, _ := parseNodes(c.String("addr")) // NodeAddrs has reported the error
	if at := slices.IndexFunc(nodes, func(n resp.ClientOptions) bool { return n.Addr == addr }); at >= 0 {
		given.User, given.Password = cmp.Or(given.User, nodes[at].User), cmp.Or(given.Password, nodes[at].Password)
		given.TLS.On = given.TLS.On || nodes[at].TLS.On
	}
	local, err := config.LocalClient(cmp.Or(os.Getenv("CODIS_CONFIG"), systemConfig))
	if err != nil || local.Addr != addr {
		return given
	}
	if given.Password == "" && (given.User == "" || given.User == local.User) {
		given.User, given.Password = local.User, local.Password
	}
	if !given.TLS.On {
		given.TLS = local.TLS
	}
	return given
}
