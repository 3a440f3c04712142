package raftstore

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

	"codis/raftstore/topology"
	"codis/router/secure"
)

// Config configures a Store. DefaultConfig sets the times.
type Config struct {
	// ID names this node. If it is empty, the ID in Dir is used, or a random one if
	// Dir is new.
	ID string
	// Dir holds the node's identity, its Raft log and its snapshots.
	Dir string
	// PeerAddr is the address to bind for peers, host:port.
	PeerAddr string
	// PeerAdvertise, ClientAdvertise and HTTPAdvertise are the addresses that other
	// nodes are told. An empty PeerAdvertise means the address that was bound. An
	// empty HTTPAdvertise means that there is no HTTP listener.
	PeerAdvertise, ClientAdvertise, HTTPAdvertise string
	// Zone and Version describe this node to the others.
	Zone, Version string
	// Secret is the secret that all nodes of the cluster share. It may be empty on
	// loopback only, which main checks.
	Secret string
	// Token is what a new node joins with that has no Secret. It gets the secret for it, and keeps
	// that in SecretFile. The caller reads it from there when the node starts again.
	Token, SecretFile string
	// Join lists client addresses of any nodes of the cluster to join. A directory
	// that is already a member needs none.
	Join []string
	// BootstrapExpect, if not 0, lets a new node create the cluster once this many new nodes,
	// itself included, have found each other at Join and none has found a member.
	BootstrapExpect int
	// HasServers means that Dir holds managed servers. If this node replaces a member, the cluster then awaits that member's
	// servers instead of replacing them.
	HasServers bool
	// Protection is how this node authenticates clients. It does not join a better protected cluster.
	Protection topology.Protection
	// ClientTLS has the certificate for join addresses that require one.
	ClientTLS secure.Client
	// ClientPassword is the password for AUTH at the addresses of Join. It is only
	// sent where a node asks for it.
	ClientPassword string
	Logger         *slog.Logger
	// Report, if set, is called before each renewal of the lease. Its result is sent
	// to the leader with the renewal. It has at most MaxReport bytes, and this package
	// does not interpret it. Report is called from one goroutine and must not block.
	Report func() []byte

	// HeartbeatTimeout, ElectionTimeout and LeaseTimeout are Raft's: the time without
	// a leader before a vote, the time for a vote, and the time after which a leader
	// without a majority steps down. LeaseTimeout <= HeartbeatTimeout <=
	// ElectionTimeout must hold.
	HeartbeatTimeout, ElectionTimeout, LeaseTimeout time.Duration
	// CommitTimeout is how often a leader without new entries tells each follower what is committed, at least half as often.
	// They hear of changes of the table at once, see spreader.
	CommitTimeout time.Duration
	// PeerTimeout bounds dialing a peer and each of Raft's messages.
	PeerTimeout time.Duration
	// ProposeTimeout bounds Propose and ForwardAdmin, unless their context is
	// shorter.
	ProposeTimeout time.Duration
	// ReconcileInterval is how often the leader compares Raft's configuration
	// with the table, besides when it is told that something has changed.
	ReconcileInterval time.Duration
	// RetryMin and RetryMax bound the back-off of joining and announcing.
	RetryMin, RetryMax time.Duration
	// LockTimeout is how long to wait for another process to let go of Dir.
	LockTimeout time.Duration
	// DiskTimeout is how long one write of the log may take on a leader. After that
	// the leader stops sending to its followers. So a node with a working disk takes
	// over before the leases end, which this leader can't renew.
	DiskTimeout time.Duration
	// SnapshotThreshold and SnapshotInterval say when Raft makes a snapshot and cuts
	// the log: after that many entries, checked once per interval. TrailingLogs
	// entries stay in the log, so that a follower that is a little behind needs no
	// snapshot.
	SnapshotThreshold, TrailingLogs uint64
	SnapshotInterval                time.Duration

	seams seams
}

// seams let tests observe and replace parts of a Store.
type seams struct {
	// now replaces Boottime.
	now func() int64
	// wrap wraps each connection to the node with that ID.
	wrap func(id string, c net.Conn) net.Conn
	// beforeEntry is called before the leader writes an entry for renewals.
	beforeEntry func(context.Context) error
	// format, if not 0, is the newest format that this node says it knows.
	format topology.Format
}

// DefaultConfig returns a Config without names and addresses.
func DefaultConfig() Config {
	return Config{
		Logger:            slog.Default(),
		HeartbeatTimeout:  time.Second,
		ElectionTimeout:   time.Second,
		LeaseTimeout:      500 * time.Millisecond,
		CommitTimeout:     250 * time.Millisecond,
		PeerTimeout:       3 * time.Second,
		ProposeTimeout:    10 * time.Second,
		ReconcileInterval: time.Second,
		RetryMin:          200 * time.Millisecond,
		RetryMax:          5 * time.Second,
		LockTimeout:       time.Second,
		DiskTimeout:       time.Second,
		SnapshotThreshold: 1024,
		TrailingLogs:      256,
		SnapshotInterval:  30 * time.Second,
	}
}

// Validate returns everything that is wrong, as one error. It changes nothing.
func (c Config) Validate() error {
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if c.Dir == "" {
		bad("no directory")
	}
	if c.ID != "" {
		errs = append(errs, topology.CheckNodeID(c.ID))
	}
	if _, _, err := net.SplitHostPort(c.PeerAddr); err != nil {
		bad("peer address %q: %w", c.PeerAddr, err)
	}
	for what, addr := range map[string]string{"advertised peer address": c.PeerAdvertise, "advertised HTTP address": c.HTTPAdvertise} {
		if addr != "" {
			if err := topology.CheckAddr(addr); err != nil {
				bad("%s: %w", what, err)
			}
		}
	}
	if err := topology.CheckAddr(c.ClientAdvertise); err != nil {
		bad("advertised client address: %w", err)
	}
	for _, addr := range c.Join {
		if err := topology.CheckAddr(addr); err != nil {
			bad("join address: %w", err)
		}
	}
	if c.Logger == nil {
		bad("no logger")
	}
	if c.LeaseTimeout > c.HeartbeatTimeout || c.HeartbeatTimeout > c.ElectionTimeout {
		bad("timeouts must satisfy lease %s <= heartbeat %s <= election %s", c.LeaseTimeout, c.HeartbeatTimeout, c.ElectionTimeout)
	}
	for what, d := range map[string]time.Duration{
		"lease": c.LeaseTimeout, "commit": c.CommitTimeout, "peer": c.PeerTimeout, "propose": c.ProposeTimeout,
		"reconcile": c.ReconcileInterval, "retry": c.RetryMin, "lock": c.LockTimeout, "disk": c.DiskTimeout, "snapshot": c.SnapshotInterval,
	} {
		if d < time.Millisecond {
			bad("%s time %s is too short", what, d)
		}
	}
	if c.RetryMax < c.RetryMin {
		bad("maximum retry interval %s is below the minimum %s", c.RetryMax, c.RetryMin)
	}
	return errors.Join(errs...)
}
