package node

import (
	"github.com/prometheus/client_golang/prometheus"

	"codis/migrate/failover"
	"codis/migrate/probe"
	"codis/raftstore"
)

// Store returns the node's replicated state.
func (n *Node) Store() *raftstore.Store { return n.store }

// Prober returns the prober that monitors the Redis servers.
func (n *Node) Prober() *probe.Prober { return n.prober }

// Promoter returns the failover controller, which is active only on the leader.
func (n *Node) Promoter() *failover.Controller { return n.promoter }

// Metrics returns the registry behind /metrics.
func (n *Node) Metrics() *prometheus.Registry { return n.metrics }
