package fence

import "strings"

// Owner identifies the node process that opened a connection to a redis-server, and is encoded in the connection's name. The leader
// uses it to kill the connections of a node whose lease has expired, and a restarted node uses it to kill those of its previous
// processes.
type Owner struct {
	// Node is the node ID. Token is unique to the process.
	Node, Token string
}

const ownerPrefix = "codis:"

// Name returns the name to pass to CLIENT SETNAME.
func (o Owner) Name() string { return ownerPrefix + o.Node + "@" + o.Token }

// ParseOwner parses a connection name. It returns false if the name was not set by a node. Older versions set no token.
func ParseOwner(name string) (Owner, bool) {
	rest, ok := strings.CutPrefix(name, ownerPrefix)
	if !ok {
		return Owner{}, false
	}
	node, token, _ := strings.Cut(rest, "@")
	return Owner{Node: node, Token: token}, true
}
