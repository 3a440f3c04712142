// The journal suite tests restarts of managed servers after a power loss, the journal, and rewinding.
package journal_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/migrate/fence"
	"codis/migrate/position"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// cluster is a managed cluster of three nodes.
type cluster struct {
	*nodetest.Site
	// addr is the address of the node n1.
	addr string
}

func newCluster(t *testing.T, groups, replicas int) *cluster {
	t.Helper()
	return newClusterOf(t, nodetest.Binary(t), groups, replicas)
}

func newClusterOf(t *testing.T, binary string, groups, replicas int) *cluster {
	t.Helper()
	resptest.Needs(t, 7, 0)
	c := &cluster{Site: nodetest.NewSiteOf(t, binary, 4, 4, 4)}
	c.addr = c.Nodes["n1"].Addr
	c.Run(fmt.Sprintf("scale --groups %d --replicas %d", groups, replicas))
	c.Settled()
	return c
}

func (c *cluster) do(args ...string) resp.Reply {
	c.T.Helper()
	return nodetest.Retry(c.T, c.addr, args...)
}

// server is a managed server and its location.
type server struct {
	admin.ManagedServer
	node, dir string
}

// servers waits until the cluster has settled, and returns its servers by group, each master first.
func (c *cluster) servers() (list []server) {
	c.T.Helper()
	for _, m := range c.Settled().Machines {
		for _, v := range nodetest.Attached(m) {
			list = append(list, server{v, m.Node, c.ServerDir(m.Node, v)})
		}
	}
	slices.SortFunc(list, func(a, b server) int {
		return strings.Compare(fmt.Sprint(a.Group, a.Role), fmt.Sprint(b.Group, b.Role))
	})
	return list
}

// files returns the paths of the server's AOF files whose names contain a text.
func (v server) files(part string) []string {
	entries, _ := os.ReadDir(filepath.Join(v.dir, "appendonlydir"))
	var paths []string
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), "appendonly") && strings.Contains(e.Name(), part) {
			paths = append(paths, filepath.Join(v.dir, "appendonlydir", e.Name()))
		}
	}
	return paths
}

func (v server) signal(t *testing.T, sig syscall.Signal) { nodetest.Must(t, syscall.Kill(*v.PID, sig)) }

func (c *cluster) powerOff() { c.PowerOff(slices.Collect(maps.Keys(c.Nodes))...) }

// powerOn starts the nodes that are down, and returns the servers once all are in sync and the cluster accepts writes.
func (c *cluster) powerOn() []server {
	c.T.Helper()
	for _, p := range c.Nodes {
		select {
		case <-p.Done():
			p.Start(c.T)
		default:
		}
	}
	c.do("DBSIZE")
	return c.servers()
}

// rewrite rewrites a server's AOF, and waits for the end.
func (c *cluster) rewrite(v server) {
	c.T.Helper()
	c.awaitAOF(v)
	c.Direct(v.Addr, "BGREWRITEAOF")
	c.awaitAOF(v)
}

func (c *cluster) awaitAOF(v server) {
	c.T.Helper()
	nodetest.WaitFor(c.T, "the AOF", func() error {
		return nodetest.Lacks(c.Direct(v.Addr, "INFO", "persistence").Text(), "aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0")
	})
}

// quiesce waits until a group's servers have a heartbeat after the last write in their AOFs.
func (c *cluster) quiesce(group ...server) {
	c.T.Helper()
	for _, v := range group {
		c.awaitAOF(v)
	}
	c.awaitHeartbeat(group...)
}

// awaitHeartbeat waits until a master and its replicas have a new heartbeat.
func (c *cluster) awaitHeartbeat(group ...server) {
	c.T.Helper()
	began, offset := time.Now().UnixMilli(), int64(0)
	if len(group) == 1 { // without a replica, only a write causes a heartbeat
		c.Direct(group[0].Addr, fence.Marker("", 0)...)
	} else {
		c.Direct(group[0].Addr, "PUBLISH", "tick", "")
		began, offset = 0, resp.ParseInfo(c.Direct(group[0].Addr, "INFO", "replication").Text()).Int("master_repl_offset")
	}
	for _, v := range group {
		resptest.WaitFor(c.T, "a heartbeat", func() bool {
			h := position.ParseHeartbeat(c.Direct(v.Addr, "GET", fence.HeartbeatKey).Text())
			return h != nil && h.Offset >= offset && h.At >= began
		})
	}
}

func (c *cluster) journal() (j admin.Journal) {
	c.T.Helper()
	nodetest.Must(c.T, json.Unmarshal(c.do("CODIS.JSON", "CODIS.JOURNAL").Str, &j))
	return j
}

// warnings returns the codes of the current warnings.
func (c *cluster) warnings() (codes []string) {
	c.T.Helper()
	var o admin.Overview
	nodetest.Must(c.T, json.Unmarshal(c.do("CODIS.JSON", "CODIS.INFO").Str, &o))
	for _, w := range o.Warnings {
		codes = append(codes, w.Code)
	}
	return codes
}

// load starts a plain server with a copy of the AOF in a directory. It is a replica, so its keys do not expire.
func load(t *testing.T, dir string) *resptest.Server {
	t.Helper()
	s := resptest.StartRedis(t)
	s.Kill()
	nodetest.Must(t, os.CopyFS(filepath.Join(s.Dir, "appendonlydir"), os.DirFS(filepath.Join(dir, "appendonlydir"))))
	s.RestartWith(t, "--appendonly", "yes", "--replicaof", "127.0.0.1", "0")
	nodetest.Retry(t, s.Addr, "DBSIZE")
	return s
}

// appendZeros pads a file, as a file system may after a power loss.
func appendZeros(t *testing.T, path string) {
	nodetest.Must(t, os.WriteFile(path, append(resptest.ReadFile(t, path), make([]byte, 4096)...), 0o600))
}
