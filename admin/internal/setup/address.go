package setup

import (
	"context"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"

	"codis/admin/config"
)

const defaultPort = "19000"

// bridge matches the interfaces through which a machine reaches its own containers and virtual machines.
var bridge = regexp.MustCompile(`^(docker|br-|virbr|veth|cni|flannel|cali|podman|lx[cd]br)`)

// ownAddress returns the address at which other machines can reach this one.
func ownAddress() (net.IP, error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	var all []net.IP
	for _, i := range interfaces {
		addrs, _ := i.Addrs() // the interface may have just been removed
		for _, addr := range addrs {
			if network, ok := addr.(*net.IPNet); ok && i.Flags&net.FlagUp != 0 && !bridge.MatchString(i.Name) && network.IP.IsGlobalUnicast() {
				all = append(all, network.IP)
			}
		}
	}
	return choose(all)
}

// choose returns the only private address, and prefers IPv4. It never chooses a public one, which would expose the node.
func choose(all []net.IP) (net.IP, error) {
	private := slices.DeleteFunc(slices.Clone(all), func(ip net.IP) bool { return !ip.IsPrivate() })
	if v4 := slices.DeleteFunc(slices.Clone(private), func(ip net.IP) bool { return ip.To4() == nil }); len(v4) > 0 {
		private = v4
	}
	if len(private) == 1 {
		return private[0], nil
	}
	choices := "; this machine has only loopback addresses, such as 127.0.0.1"
	if len(all) > 0 {
		choices = ": one of " + strings.Trim(fmt.Sprint(all), "[]")
	}
	return nil, fmt.Errorf("%w: pass --addr with the address at which clients and other nodes reach this machine%s", config.ErrInvalid, choices)
}

// addressToward returns the local address of the route to a member. It sends nothing.
func addressToward(ctx context.Context, member string) (net.IP, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "udp", member)
	if err != nil {
		return nil, fmt.Errorf("no route to the cluster: %w", err)
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).IP, nil
}
