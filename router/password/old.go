package password

import (
	"hash/maphash"
	"sync"
	"time"
)

// Usage describes the use of an old password, which is accepted besides the current one during a rotation.
type Usage struct {
	// Connections is the number of open connections or sessions that have logged in with the password, at any time.
	Connections int
	// Logins is the number of logins since the password became the old one. Last and Client describe the latest.
	Logins int
	Last   time.Time
	Client string
}

// Add returns the combined usage.
func (u Usage) Add(other Usage) Usage {
	if other.Last.After(u.Last) {
		u.Last, u.Client = other.Last, other.Client
	}
	u.Connections, u.Logins = u.Connections+other.Connections, u.Logins+other.Logins
	return u
}

// Checker checks the passwords of one user, and records the logins with the old one. The zero value is ready to use, and is safe for
// concurrent use.
type Checker struct {
	mu    sync.Mutex
	old   string // the password that usage describes
	usage Usage
}

// Check reports whether a client has given the current or the old password. An empty password matches nothing.
func (c *Checker) Check(given []byte, current, old, client string) bool {
	isCurrent, isOld := Equal(given, current) && current != "", Equal(given, old) && old != ""
	if isOld && !isCurrent {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.old != old {
			c.old, c.usage = old, Usage{}
		}
		c.usage = c.usage.Add(Usage{Logins: 1, Last: time.Now(), Client: client})
	}
	return isCurrent || isOld
}

// Usage returns the logins with an old password. The caller counts the connections.
func (c *Checker) Usage(old string) Usage {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.old != old {
		return Usage{}
	}
	return c.usage
}

// Fingerprint identifies a password among those of a user, so that a connection need not keep the password itself.
func Fingerprint(seed maphash.Seed, password string) uint32 {
	return uint32(maphash.String(seed, password))
}
