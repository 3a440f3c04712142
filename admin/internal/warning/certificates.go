package warning

import (
	"fmt"
	"maps"
	"slices"
	"time"
)

// certificateNotice is how long before its expiry a certificate is reported. The alert rules and the dashboard use the same value.
const certificateNotice = 14 * 24 * time.Hour

// certificates warns about the certificates that nodes and servers present.
func (c *collector) certificates() {
	soon := func(at time.Time) bool { return !at.IsZero() && at.Sub(c.Now) < certificateNotice }
	for _, id := range slices.Sorted(maps.Keys(c.Certificates)) {
		if at := c.Certificates[id]; soon(at) {
			level, verb := LevelNotice, "expires"
			if at.Before(c.Now) {
				level, verb = LevelDegraded, "expired"
			}
			c.add(Problem{Level: level, Code: "certificate-expires", Subject: Node(id),
				Cause:  fmt.Sprintf("the certificate of node %s %s at %s", id, verb, at.UTC().Format(time.RFC3339)),
				Remedy: Advise("replace its --tls-cert-file and --tls-key-file")})
		}
	}
	if c.Status.LeaderID != c.Status.ID {
		return // a follower probes some servers rarely, so it notices a renewal late
	}
	for _, id := range slices.Sorted(maps.Keys(c.State.Groups)) {
		for _, server := range c.State.Groups[id].Servers {
			// The date may be minutes old, so it never raises the level. server-denied reports a certificate that was rejected.
			if at := c.Servers[server.Addr].CertificateExpiry; soon(at) {
				remedy := Advise("replace its files, and run CONFIG SET tls-cert-file on it")
				if node := ManagerOf(c.State, server.Addr); node != "" {
					remedy = Advise("renew the certificate of node %s", node)
				}
				c.add(Problem{Level: LevelNotice, Code: "certificate-expires", Subject: Server(server.Addr), Group: id,
					Cause: fmt.Sprintf("server %s last presented a certificate that is valid until %s", server.Addr, at.UTC().Format(time.RFC3339)), Remedy: remedy})
			}
		}
	}
}
