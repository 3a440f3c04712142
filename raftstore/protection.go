package raftstore

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"codis/raftstore/topology"
	"codis/router/resp"
)

// described returns this node's entry for the table, limited to the fields that the given state format supports.
func (ln *localNode) described(format topology.Format) topology.Node {
	node := ln.self
	if format >= topology.ProtectionFormat {
		node.Protection = *ln.protection.Load()
	}
	if format < topology.SiteFormat {
		node.Site = ""
	}
	return node
}

// requiredBy returns the client authentication that a member requires of a new node.
func requiredBy(ctx context.Context, status peerStatus, member contact) (topology.Protection, error) {
	if status.Required.Known {
		return status.Required, nil
	}
	// Older versions do not report it, but their client port shows whether it needs a password.
	_, err := queryClientPort(ctx, member.client, "PING")
	if errors.As(err, new(*resp.ServerError)) {
		return topology.Protection{Password: errors.Is(err, resp.ErrAuth)}, nil
	}
	return topology.Protection{}, err
}

// checkProtection keeps this node from joining if clients could use it to bypass the cluster's authentication. The joining node
// runs the check, so it works with leaders of any version. It guards only against mistakes: a node with the cluster secret is
// trusted.
func (ln *localNode) checkProtection(required topology.Protection) error {
	own := ln.protection.Load()
	if missing := own.Lacks(required); len(missing) > 0 && !own.Waived {
		return fmt.Errorf("%w: node %s lacks %s, so clients could bypass the authentication of the other nodes; configure it like them, or pass --allow-unprotected",
			ErrJoinRefused, ln.self.ID, strings.Join(missing, " and "))
	}
	return nil
}

// unprotected counts the members whose client authentication is weaker than the others' and that were not started with
// --allow-unprotected.
func unprotected(state *topology.State) (count int) {
	required := state.Protection()
	for _, node := range state.Nodes {
		if len(node.Protection.Lacks(required)) > 0 && !node.Protection.Waived {
			count++
		}
	}
	return count
}
