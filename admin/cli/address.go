package cli

import (
	"errors"
	"fmt"
	"net"
	"os"

	ucli "github.com/urfave/cli/v2"

	"codis/admin/config"
)

// systemConfig is where the packages install the node's config file.
const systemConfig = "/etc/codis/codis.conf"

// NodeAddrs returns the comma-separated addresses that a command connects to: --addr or
// CODIS_ADDR if set, otherwise the address of the local node.
func NodeAddrs(c *ucli.Context) (string, error) {
	if c.IsSet("addr") {
		return c.String("addr"), nil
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
