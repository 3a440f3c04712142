package raftstore

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/secure"
)

// Config configures a Store. Start from DefaultConfig.
type Config struct {
	// ID names this node. If it is empty, the ID in Dir is used, or a random one if
	// Dir is new.
	ID string
	// Dir holds the node's identity, its Raft log and its snapshots.
	Dir string
	// PeerAddr is the address to bind for peers, host:port.
	PeerAddr string
	// PeerAdvertise, ClientAdvertise and HTTPAdvertise are the addresses announced to other nodes. PeerAdvertise defaults to the
	// bound address. HTTPAdvertise is empty if there is no HTTP listener.
	PeerAdvertise, ClientAdvertise, HTTPAdvertise string
	// Zone and Version describe this node to the others.
	Zone, Version string
	// Site is the node's site. If it is empty, a member keeps its recorded site.
	Site string
	// Secret is shared by all nodes of the cluster. The caller must ensure that it is empty only on loopback.
	Secret string
	// Token is a join token, which a new node without a Secret exchanges for the cluster secret. SecretFile stores that secret,
	// and the secret of each rotation, which takes precedence over an older Secret. It defaults to the file "secret" in Dir.
	Token, SecretFile string
	// Join lists client addresses of any nodes of the cluster to join. It may be empty if the node is already a member.
	Join []string
	// BootstrapExpect, if not 0, lets a new node create the cluster once this many new nodes, itself included, have found each
	// other through the Join addresses and none has found an existing cluster.
	BootstrapExpect int
	// NeverBootstrap overrides BootstrapExpect for a node that has been a member, and has lost its directory.
	NeverBootstrap bool
	// HasServers reports that Dir holds the data of managed Redis servers. If this node replaces a former member, the cluster waits
	// for those servers to return instead of creating new ones.
	HasServers bool
	// Protection describes how this node authenticates clients. The node refuses to join a cluster whose members require stronger
	// authentication.
	Protection topology.Protection
	// ClientTLS holds the client certificate for join addresses that require one.
	ClientTLS secure.Client
	// ClientPassword is the AUTH password for the Join addresses. It is sent only to nodes that require one.
	ClientPassword string
	// Passwords, if set, returns the node's current client and admin passwords for an Invitation. It must not block.
	Passwords func() (client, admin string)
	Logger    *slog.Logger
	// Report, if set, returns an opaque health report of at most MaxReport bytes to send with each lease renewal. It is called from
	// one goroutine and must not block.
	Report func() []byte
	// Reported, if set, is signaled without blocking when the leader receives a report. It should have capacity one.
	Reported chan struct{}

	// Network opens connections and listeners. If it is nil, the operating system's network is used.
	Network resp.Network
	// Clock, if set, replaces Boottime.
	Clock func() int64
	// BeforeWrite, if set, is called in each write to the Raft log. It can delay the write, or fail it.
	BeforeWrite func() error

	// HeartbeatTimeout, ElectionTimeout and LeaseTimeout are Raft's timeouts: for a follower to start an election, for a candidate
	// to retry, and for a leader without a quorum to step down. LeaseTimeout <= HeartbeatTimeout <= ElectionTimeout must hold.
	HeartbeatTimeout, ElectionTimeout, LeaseTimeout time.Duration
	// CommitTimeout is the interval, randomized up to twice this value, at which an idle leader sends its commit index. State
	// changes are announced immediately; see spreader.
	CommitTimeout time.Duration
	// PeerTimeout bounds dialing a peer and each of Raft's messages.
	PeerTimeout time.Duration
	// ProposeTimeout bounds Propose and ForwardAdmin, unless their context is
	// shorter.
	ProposeTimeout time.Duration
	// ReconcileInterval is the interval at which the leader compares Raft's configuration with the table. It also does so after
	// each change.
	ReconcileInterval time.Duration
	// RetryMin and RetryMax bound the back-off of joining and announcing.
	RetryMin, RetryMax time.Duration
	// LockTimeout is how long to wait for another process to release Dir.
	LockTimeout time.Duration
	// DiskTimeout is how long a log write, which calls fsync two or three times, may take before the disk counts as failed. The node
	// then gets no lease. A leader also stops sending heartbeats, so that another node takes over before the leases expire.
	DiskTimeout time.Duration
	// SnapshotThreshold is the number of new entries that triggers a snapshot, checked every SnapshotInterval. TrailingLogs entries
	// are kept after compaction, so that a slightly lagging follower needs no snapshot.
	SnapshotThreshold, TrailingLogs uint64
	SnapshotInterval                time.Duration

	seams seams
}

// seams holds hooks that let tests observe and replace parts of a Store.
type seams struct {
	// wrap, if set, wraps each peer connection. id is the peer's node ID.
	wrap func(id string, c net.Conn) net.Conn
	// beforeRound is called before the leader confirms its term for a round of lease renewals.
	beforeRound func(context.Context) error
	// format, if not 0, overrides the newest format that this node claims to support.
	format topology.Format
}

// DefaultConfig returns the default timeouts and limits. The caller must set the directory and addresses.
func DefaultConfig() Config {
	return Config{
		Logger:            slog.Default(),
		HeartbeatTimeout:  time.Second,
		ElectionTimeout:   time.Second,
		LeaseTimeout:      time.Second,
		CommitTimeout:     250 * time.Millisecond,
		PeerTimeout:       3 * time.Second,
		ProposeTimeout:    10 * time.Second,
		ReconcileInterval: time.Second,
		RetryMin:          200 * time.Millisecond,
		RetryMax:          5 * time.Second,
		LockTimeout:       time.Second,
		DiskTimeout:       4 * time.Second,
		SnapshotThreshold: 1024,
		TrailingLogs:      256,
		SnapshotInterval:  30 * time.Second,
	}
}

// Validate returns an error that lists all problems with c.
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
