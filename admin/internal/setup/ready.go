package setup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"codis/admin"
	"codis/admin/config"
	"codis/raftstore/period"
	"codis/router/resp"
	"codis/router/secure"
)

const (
	readyPoll    = 100 * time.Millisecond
	queryTimeout = 5 * time.Second
	// slowStart is the time after which the command prints why the node is not ready.
	slowStart = 10 * time.Second
)

// Result describes a node that is ready. It holds no password.
type Result struct {
	Node    string `json:"node"`
	Cluster string `json:"cluster_id"`
	Nodes   int    `json:"nodes"`
	Groups  int    `json:"groups"`
	// Addr is the client address, which needs TLS if OnlyTLS is set.
	Addr             string `json:"addr"`
	OnlyTLS          bool   `json:"only_tls"`
	NeedsCertificate bool   `json:"needs_certificate"`
	Dashboard        string `json:"dashboard"`
	// Config holds the client password, and AdminPasswordFile the admin password, if there is one.
	Config            string `json:"config"`
	AdminPasswordFile string `json:"admin_password_file"`
	// Token is the argument of codis join. Only Init returns one.
	Token string `json:"token,omitempty"`
	// TLSFlags are this node's TLS options, as flags for codis join.
	TLSFlags []string `json:"tls_flags,omitempty"`
}

// start starts the node unless it is running, and waits until it is ready.
func (m *machine) start(ctx context.Context) (Result, error) {
	cfg, err := m.load()
	if err != nil {
		return Result{}, err
	}
	result := Result{Addr: cfg.AdvertiseAddr, OnlyTLS: cfg.OnlyTLS(), Dashboard: "http://" + cfg.AdvertiseHTTPAddr + "/", Config: m.path, AdminPasswordFile: m.option("admin-password-file")}
	result.NeedsCertificate, result.TLSFlags = cfg.OnlyTLS() && cfg.TLS.Clients() == secure.ClientsNeeded, m.tlsFlags()
	if cfg.TLS.HTTP {
		result.Dashboard = "https://" + cfg.AdvertiseHTTPAddr + "/"
	}
	var failed <-chan error
	if !m.hasNode || errors.As(m.check(ctx, cfg, &result), new(*resp.DialError)) {
		if failed, err = m.launch(ctx); err != nil {
			return result, err
		}
	}
	var waiting error
	slow := time.After(slowStart)
	for {
		if err := m.check(ctx, cfg, &result); err == nil {
			return result, nil
		} else if !period.Expired(ctx) || waiting == nil {
			waiting = err
		}
		select {
		case err := <-failed:
			return result, err
		case <-ctx.Done():
			return result, fmt.Errorf("the node is not ready yet (%v); it keeps trying, so see its log, and run this command again", waiting)
		case <-slow:
			m.progress(fmt.Sprintf("Waiting for the node: %v.", waiting))
		case <-time.After(readyPoll):
		}
	}
}

// check returns nil once the node has a lease and the leader can place servers on it. It fills in the result.
func (m *machine) check(ctx context.Context, cfg config.Config, result *Result) error {
	var info admin.Overview
	if err := m.query(ctx, &info, "CODIS.INFO", "LOCAL"); err != nil {
		return err
	}
	result.Node, result.Cluster, result.Nodes, result.Groups = info.NodeID, info.ClusterID, info.Counts.Nodes, info.Counts.Groups
	switch {
	case cfg.ID != "" && info.NodeID != cfg.ID:
		return fmt.Errorf("node %s responds at %s", info.NodeID, cfg.Addr)
	case info.LeaseLeftMS == nil || *info.LeaseLeftMS <= 0:
		return fmt.Errorf("it has no contact with a leader; check that no firewall keeps the members from reaching its peer port %s", cfg.AdvertisePeerAddr)
	case cfg.Servers.Count == 0:
		return nil
	}
	var fleet admin.Fleet
	if err := m.query(ctx, &fleet, "CODIS.SERVERS"); err != nil {
		return err
	}
	switch at := slices.IndexFunc(fleet.Machines, func(n admin.Machine) bool { return n.Node == info.NodeID && n.Up }); {
	case at < 0:
		return errors.New("it has not reported to the leader")
	case fleet.Machines[at].Problem != "":
		return fmt.Errorf("it cannot start servers: %s", fleet.Machines[at].Problem)
	}
	return nil
}

// invite returns a new token for codis join. It names this node, which has just responded.
func (m *machine) invite(ctx context.Context, addr string) (string, error) {
	var made admin.Token
	err := m.query(ctx, &made, "CODIS.NODE", "TOKEN", "REUSABLE")
	return made.Token + "@" + addr, err
}

// tlsFlags returns the flags that give another node the same TLS options.
func (m *machine) tlsFlags() (flags []string) {
	for _, o := range m.options {
		switch _, port, err := net.SplitHostPort(o.Value); {
		case !strings.HasPrefix(o.Name, "tls-") || o.Name == "tls-http" && o.Value == "no":
		case o.Name == "tls-http":
			flags = append(flags, "--"+o.Name)
		case o.Name == "tls-addr" && err == nil:
			flags = append(flags, "--"+o.Name, port)
		default:
			flags = append(flags, "--"+o.Name, o.Value)
		}
	}
	return flags
}

// query runs an admin command on the local node, and decodes its result.
func (m *machine) query(ctx context.Context, into any, args ...string) error {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	options, err := config.LocalClient(m.path)
	if err != nil {
		return err
	}
	client, err := resp.Dial(ctx, options)
	if err != nil {
		return err
	}
	defer client.Close()
	reply, err := client.Do(ctx, append([]string{"CODIS.JSON"}, args...)...)
	if err != nil {
		return err
	}
	return json.Unmarshal(reply.Str, into)
}
