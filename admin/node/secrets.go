package node

import (
	"context"
	"encoding/json"
	"time"

	"codis/admin"
	"codis/admin/config"
	"codis/admin/internal/warning"
	"codis/raftstore/topology"
	"codis/router"
	"codis/router/password"
	"codis/router/secure"
)

const (
	// requestSecrets requests a node's admin.NodeSecrets.
	requestSecrets = "SECRETS"
	// secretsTimeout is shorter than a follower's timeout for the leader's reply.
	secretsTimeout = time.Second
)

// SetPasswords applies the passwords of a reloaded configuration.
func (n *Node) SetPasswords(cfg config.Config) {
	n.configured.Store(&cfg)
	n.router.SetPasswords(router.Passwords{Client: cfg.Password, Admin: cfg.AdminPassword, OldClient: cfg.OldPassword, OldAdmin: cfg.OldAdminPassword})
	n.http.SetPasswords(dashboardPasswords(cfg))
	n.store.SetProtection(n.protection(cfg))
}

// protection describes how this node's listeners are secured, given the passwords in cfg.
func (n *Node) protection(cfg config.Config) topology.Protection {
	return topology.Protection{
		Known: true, Password: cfg.Password != "", AdminPassword: cfg.AdminPassword != "", Waived: cfg.AllowUnprotected,
		Certificates: n.Config.OnlyTLS() && n.Config.TLS.Clients() == secure.ClientsNeeded,
	}
}

// dashboardPasswords returns the current and the old password of the dashboard and the HTTP API.
func dashboardPasswords(cfg config.Config) (current, old string) {
	if cfg.AdminPassword != "" {
		return cfg.AdminPassword, cfg.OldAdminPassword
	}
	return cfg.Password, cfg.OldPassword
}

func (n *Node) secretSources() admin.SecretSources {
	return admin.SecretSources{Rotator: n.rotator, NextClusterSecret: n.store.NextSecret, Nodes: n.secretsOfAll}
}

// secretRetired reports whether the operator has configured a cluster secret that a rotation has replaced.
func (n *Node) secretRetired() bool {
	cfg := n.configured.Load()
	return cfg.Secret != "" && !cfg.SecretIsStored() && n.store.SecretRetired(cfg.Secret)
}

// outdatedOptions returns the names of this node's options that hold a retired or old secret.
func (n *Node) outdatedOptions() (names []string) {
	cfg := n.configured.Load()
	if n.proxy() == nil {
		return nil // the store may not be open yet
	}
	if n.secretRetired() {
		names = append(names, warning.RetiredSecret)
	}
	if cfg.OldPassword != "" {
		names = append(names, "old-password")
	}
	if cfg.OldAdminPassword != "" {
		names = append(names, "old-admin-password")
	}
	return names
}

// outdatedOfAll returns this node's outdatedOptions and, on the leader, those that the others have reported.
func (n *Node) secretsOfAll(ctx context.Context) (all []admin.NodeSecrets) {
	ctx, cancel := context.WithTimeout(ctx, secretsTimeout)
	defer cancel()
	add := func(reply []byte) {
		if one := (admin.NodeSecrets{}); json.Unmarshal(reply, &one) == nil { // an older version sends an empty reply
			all = append(all, one)
		}
	}
	add(n.localSecrets())
	for reply := range n.store.AskNodes(ctx, requestSecrets) {
		add(reply)
	}
	return all
}

// localSecrets encodes the reply to requestSecrets. It returns nil if the router is not running.
func (n *Node) localSecrets() []byte {
	r, cfg := n.proxy(), n.configured.Load()
	if r == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(n.ctx, secretsTimeout)
	defer cancel()
	client, operator, err := r.OldPasswordUsage(ctx)
	if err != nil {
		return nil
	}
	if dashboard := n.http.OldPasswordUsage(); cfg.AdminPassword != "" {
		operator = operator.Add(dashboard)
	} else {
		client = client.Add(dashboard)
	}
	own := admin.NodeSecrets{Node: n.store.ID(), Replied: true, RetiredSecret: n.secretRetired()}
	if cfg.OldPassword != "" {
		own.OldPasswords = append(own.OldPasswords, oldPassword("default", client))
	}
	if cfg.OldAdminPassword != "" {
		own.OldPasswords = append(own.OldPasswords, oldPassword("admin", operator))
	}
	reply, _ := json.Marshal(own) // strings and integers always encode
	return reply
}

func oldPassword(user string, u password.Usage) admin.OldPassword {
	row := admin.OldPassword{User: user, Connections: u.Connections, Logins: u.Logins, Client: admin.Text(u.Client)}
	if u.Logins > 0 {
		row.LastLogin = new(u.Last.UnixMilli())
	}
	return row
}
