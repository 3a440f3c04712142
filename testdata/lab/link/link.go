// Package link simulates the network between sites. Every process listens on 127.0.0.1 and advertises the same port on Host, where a
// proxy applies the link's faults to connections from other sites. Tests connect to 127.0.0.1, and so are never affected. It requires
// Linux; see package wire.
package link

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"codis/admin/fleet/supervisor"
	"codis/testdata/chaos/wire"
	"codis/testdata/lab"
)

// Host is the advertised host of every node and server.
const Host = "127.0.0.2"

// Link connects sites. It is safe for concurrent use.
type Link struct {
	net *wire.Net

	mu sync.Mutex // guards patterns
	// patterns holds, by site, the glob patterns of its processes' pid files.
	patterns map[string][]string
}

// New returns a link without faults. The caller must call Close.
func New() *Link {
	l := &Link{patterns: map[string][]string{}}
	l.net = wire.New(l.processes)
	return l
}

// Close closes all proxies.
func (l *Link) Close() { l.net.Close() }

// AddNode places a node that has not started yet at a site, with the given number of ports for its managed servers.
func (l *Link) AddNode(site string, n *lab.Node, serverPorts int) error {
	pidFile := filepath.Join(filepath.Dir(n.Dir), n.ID+".pid")
	n.Wrapper = append([]string{"sh", "-c", `echo $$ > "$0" && exec "$@"`, pidFile}, n.Wrapper...)
	n.SetFlag("--site", site)
	n.SetFlag("--advertise-addr", Advertised(n.Addr))
	n.SetFlag("--advertise-peer-addr", Advertised(n.PeerAddr))
	err := errors.Join(l.AddServer(site, n.Addr, pidFile), l.AddServer(site, n.PeerAddr, filepath.Join(supervisor.Root(n.Dir), "*", "redis.pid")))
	for i := range serverPorts {
		first, _ := strconv.Atoi(n.Flag("--server-port"))
		addr := net.JoinHostPort(n.Host, strconv.Itoa(first+i))
		err = errors.Join(err, l.net.Proxy(site, Advertised(addr), addr))
	}
	return err
}

// AddServer places the process that listens on addr at a site. pidFile may be a glob pattern.
func (l *Link) AddServer(site, addr, pidFile string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.patterns[site] = append(l.patterns[site], pidFile)
	return l.net.Proxy(site, Advertised(addr), addr)
}

// Advertised returns the address at which other processes reach a listener.
func Advertised(addr string) string {
	_, port, _ := net.SplitHostPort(addr)
	return net.JoinHostPort(Host, port)
}

func (l *Link) processes() map[int]string {
	l.mu.Lock()
	defer l.mu.Unlock()
	sites := map[int]string{}
	for site, patterns := range l.patterns {
		for _, pattern := range patterns {
			files, _ := filepath.Glob(pattern)
			for _, file := range files {
				text, _ := os.ReadFile(file)
				if pid, err := strconv.Atoi(strings.TrimSpace(string(text))); err == nil {
					sites[pid] = site
				}
			}
		}
	}
	return sites
}

// Delay adds a round-trip time between all sites, until heal is called.
func (l *Link) Delay(roundTrip time.Duration) (heal func()) { return l.apply(wire.Delay, roundTrip/2) }

// Stall stops all traffic between sites without closing connections, like a link that drops every packet.
func (l *Link) Stall() (heal func()) { return l.apply(wire.Freeze, 0) }

// Cut resets all connections between sites, including new ones.
func (l *Link) Cut() (heal func()) { return l.apply(wire.Reset, 0) }

func (l *Link) apply(kind wire.Kind, delay time.Duration) (heal func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var heals []func()
	for from := range l.patterns {
		for to := range l.patterns {
			if from != to {
				heals = append(heals, l.net.Apply(wire.Fault{Kind: kind, From: from, To: to, Delay: delay}))
			}
		}
	}
	return func() {
		for _, heal := range heals {
			heal()
		}
	}
}
