// Package setup implements `codis init` and `codis join`. They write a node's config file and secrets, start the node and wait for it.
// Everything else is left to `codis start`, so a machine that was set up here can be managed like any other. Package cli has the
// command line.
package setup

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"codis/admin/config"
	"codis/raftstore"
	"codis/raftstore/topology"
	"codis/router/secure"
	"codis/router/usertext"
)

// tokenText finds a token in a copied line.
var tokenText = regexp.MustCompile(`[^\s"']+@[^\s"']+`)

// Request describes the node to set up.
type Request struct {
	// Path is the config file, and Options are the node options that the operator has given.
	Path    string
	Options []config.Option
	// Progress is called with each completed step.
	Progress func(text string)
}

// Init makes this machine the first node of a new cluster, unless it already has a node.
func Init(ctx context.Context, r Request) (Result, error) {
	m, err := inspect(r)
	if err != nil {
		return Result{}, err
	}
	if !m.hasNode {
		// A failed codis init leaves the bootstrap permit in the data directory, and may be repeated. A configured node without a permit
		// has been a member and has lost its directory, so it must not create another cluster.
		if _, err := os.Stat(config.Config{Dir: m.stored("dir")}.BootstrapPermit()); m.stored("join") != "" || m.stored("id") != "" && err != nil {
			return Result{}, fmt.Errorf("%s belongs to an existing cluster, so nothing was changed; run codis join with a token from a member, "+
				"or delete that file and admin-password beside it to create another cluster", m.path)
		}
		if err := m.complete(ctx, ownAddress); err != nil {
			return Result{}, err
		}
		// An earlier attempt may have shown its passwords to the operator.
		earlier, _ := config.LocalClient(m.path)
		in := raftstore.Invitation{Secret: rand.Text(), Password: cmp.Or(m.stored("password"), rand.Text()), AdminPassword: rand.Text()}
		if earlier.User != "" {
			in.AdminPassword = earlier.Password
		}
		if err := m.write(in); err != nil {
			return Result{}, err
		}
		if err := (file{path: config.Config{Dir: m.option("dir")}.BootstrapPermit(), mode: 0o600, writable: true}).write(m.owner); err != nil {
			return Result{}, err
		}
	}
	result, err := m.start(ctx)
	if err == nil && result.Nodes == 1 && result.Groups == 0 {
		err = m.scheduleBackups(ctx)
	}
	if err == nil {
		result.Token, err = m.invite(ctx, result.Addr)
	}
	return result, err
}

// Join makes this machine a node of the cluster that a token from Init belongs to, unless it is one already.
func Join(ctx context.Context, r Request, token string) (Result, error) {
	peers := raftstore.DefaultConfig()
	secret, addr, _ := strings.Cut(tokenText.FindString(token), "@")
	if _, _, err := topology.ReadToken(secret); err != nil || topology.CheckAddr(addr) != nil {
		return Result{}, fmt.Errorf("%w: the token is mistyped or truncated; copy the whole line that codis init prints on a member", config.ErrInvalid)
	}
	m, err := inspect(r)
	if err != nil {
		return Result{}, err
	}
	peers.Token, peers.Logger = secret, slog.New(slog.DiscardHandler)
	peers.ClientTLS.Files = secure.Files{Cert: m.option("tls-cert-file"), Key: m.option("tls-key-file")}
	former := raftstore.FormerPeers(m.option("dir"))
	if m.hasNode && former == nil {
		return m.rejoin(ctx, peers, addr)
	}
	if !m.hasNode {
		if err := m.complete(ctx, func() (net.IP, error) { return addressToward(ctx, addr) }); err != nil {
			return Result{}, err
		}
	}
	peers.ID = cmp.Or(m.option("id"), "unnamed")
	in, err := raftstore.FetchInvitation(ctx, peers, addr)
	if errors.As(err, new(*net.OpError)) {
		return Result{}, fmt.Errorf("%w; check that the node is running, and that this machine can reach its client and peer ports", err)
	} else if err != nil {
		reason, _, _ := strings.Cut(err.Error(), ": create a new one")
		return Result{}, fmt.Errorf("cannot join through %s: %s; codis init on a member prints a new token", addr, reason)
	}
	if m.hasNode {
		return m.returnAfterReset(ctx, in, former)
	}
	if err := m.checkProtection(in); err != nil {
		return Result{}, err
	}
	own := cmp.Or(m.option("advertise-addr"), m.option("addr"))
	if other, taken := in.Members[peers.ID]; taken && other != own {
		return Result{}, fmt.Errorf("the cluster already has a node %s, at %s; pass another --id, or first remove that node", peers.ID, other)
	} else if taken { // the machine has lost its directory, and this option lets a node replace its former self
		m.set("bootstrap-expect", "2")
	}
	members := slices.DeleteFunc(slices.Sorted(maps.Values(in.Members)), func(member string) bool { return member == addr || member == own })
	m.set("join", strings.Join(append([]string{addr}, members[:min(len(members), 2)]...), ","))
	if err := m.write(in); err != nil {
		return Result{}, err
	}
	return m.start(ctx)
}

// checkProtection returns an error if the node would let clients bypass the TLS requirements of the members.
func (m *machine) checkProtection(in raftstore.Invitation) error {
	cfg, err := m.load()
	switch {
	case err != nil || cfg.AllowUnprotected:
		return err
	case in.Certificates && (!cfg.OnlyTLS() || cfg.TLS.Clients() != secure.ClientsNeeded):
		return errors.New("members of the cluster require client certificates; pass their TLS flags, including --tls-ca-cert-file, or --allow-unprotected")
	case in.OnlyTLS && !cfg.OnlyTLS():
		return errors.New("the token's node accepts only TLS; pass its TLS flags, including --tls-addr, or --allow-unprotected")
	}
	return nil
}

// returnAfterReset starts a node that has been reset, with the secret of its cluster, which may have been rotated since.
func (m *machine) returnAfterReset(ctx context.Context, in raftstore.Invitation, former []string) (Result, error) {
	known := append(strings.Split(m.option("join"), ","), former...)
	if !slices.ContainsFunc(slices.Collect(maps.Values(in.Members)), func(addr string) bool { return slices.Contains(known, addr) }) {
		return Result{}, fmt.Errorf("%s belongs to a node that knows no member of the token's cluster, so nothing was changed; "+
			"add a member to the option join in %s, or move that directory away", m.option("dir"), m.path)
	}
	if err := (file{path: config.Config{Dir: m.option("dir")}.OwnSecret(), mode: 0o600, text: in.Secret, writable: true}).write(m.owner); err != nil {
		return Result{}, err
	}
	return m.start(ctx)
}

// rejoin starts the machine's node, and checks that it belongs to the cluster at addr.
func (m *machine) rejoin(ctx context.Context, peers raftstore.Config, addr string) (Result, error) {
	result, err := m.start(ctx)
	if err != nil {
		return result, err
	}
	wanted, err := raftstore.ClusterAt(ctx, peers, addr)
	if err != nil {
		return result, fmt.Errorf("this machine already runs node %s of cluster %s, and the token's node does not respond: %w", result.Node, result.Cluster, err)
	}
	if wanted == result.Cluster {
		return result, nil
	}
	dir, steps := m.option("dir"), "remove the node (codis docs nodes)"
	if result.Nodes == 1 && m.usesSystemd(ctx) { // the only node cannot be removed
		steps = "run systemctl stop codis codis-servers"
	} else if result.Nodes == 1 {
		steps = "run kill $(cat " + usertext.Shell(filepath.Join(dir, "codis.pid")) + ") and " + usertext.Shell("codis", "server", "stop", "--dir", dir)
	}
	return result, fmt.Errorf("this machine runs node %s of cluster %s, and the token is for cluster %s, so nothing was changed; "+
		"to move it, %s, move %s away, and run this command again", result.Node, result.Cluster, wanted, steps, dir)
}
