package node

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"codis/admin"
	"codis/migrate/failover"
	"codis/migrate/probe"
	"codis/raftstore"
)

// The tests of the whole product look into a node's parts.

func (n *Node) Store() *raftstore.Store         { return n.store }
func (n *Node) Prober() *probe.Prober           { return n.prober }
func (n *Node) Promoter() *failover.Controller  { return n.promoter }
func (n *Node) Ready() (bool, string)           { return n.ready() }
func (n *Node) Figures() admin.Figures          { return n.stats() }
func (n *Node) Metrics() *prometheus.Registry   { return n.metrics }
func (n *Node) DownAfter() time.Duration        { return n.probeTimeouts().Down }
func (n *Node) Acknowledged(addr string) uint64 { return n.acknowledged(addr) }
