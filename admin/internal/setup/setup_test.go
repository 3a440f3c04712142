package setup

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"codis/admin/config"
)

func TestChooseAddress(t *testing.T) {
	for addresses, want := range map[string]string{
		"10.0.0.1":                      "10.0.0.1",
		"203.0.113.9 192.168.1.2 fd::1": "192.168.1.2",
		"fd00::1 172.16.0.1":            "172.16.0.1",
		"2001:db8::1 fd00::1":           "fd00::1",
		"203.0.113.9":                   "pass --addr with the address at which clients and other nodes reach this machine: one of 203.0.113.9",
		"10.0.0.1 10.1.0.1":             "one of 10.0.0.1 10.1.0.1",
		"":                              "only loopback",
	} {
		var all []net.IP
		for _, text := range strings.Fields(addresses) {
			all = append(all, net.ParseIP(text))
		}
		if ip, err := choose(all); ip.String() != want && !strings.Contains(fmt.Sprint(err), want) || ip == nil && net.ParseIP(want) != nil {
			t.Errorf("%s: got %v, %v; want %s", addresses, ip, err, want)
		}
	}
}

func TestAddressGetsDefaultPort(t *testing.T) {
	for addr, want := range map[string]string{"10.0.0.1": "10.0.0.1:19000", "db1": "db1:19000", "db1:7": "db1:7", "fd00::1": "[fd00::1]:19000", "[fd00::1]": "[fd00::1]:19000", "[fd00::1]:7": "[fd00::1]:7"} {
		if got := normalize(config.Option{Name: "addr", Value: addr}); got != want {
			t.Errorf("%s: got %s, want %s", addr, got, want)
		}
	}
}
