package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"codis/admin"
	"codis/admin/demo"
	"codis/router/resp"
	"codis/testdata/lab"
)

// controlWorkload measures the control plane of a cluster whose groups each have a master and a replica.
type controlWorkload struct {
	nodes, groups int
	// maxCPU is the goal for the idle leader, in percent of one core.
	maxCPU float64
	// kill is the number of masters that are killed together afterwards.
	kill int
}

var controlWorkloads = []controlWorkload{{1, 2, 0.5, 1}, {10, 50, 5, 0}, {20, 200, 12, 20}}

func (w controlWorkload) name() string  { return fmt.Sprintf("control-%dx%d", w.nodes, w.groups) }
func (w controlWorkload) title() string { return fmt.Sprintf("%d nodes, %d groups", w.nodes, w.groups) }

const (
	lightName  = "light"
	lightTitle = "400 GETs per second from one client"
	// settleTime lets one-time work finish, such as the faster probing that follows a status command.
	settleTime = 12 * time.Second
	// cpuWindow spans a full cycle of a node's slowest regular probes.
	cpuWindow = 10 * time.Second
)

// cpuPercent returns the share of one core that a process uses during cpuWindow.
func cpuPercent(ctx context.Context, pid int) (float64, error) {
	before, err := lab.CPUTime(pid)
	start := time.Now()
	lab.Sleep(ctx, cpuWindow)
	after, errAfter := lab.CPUTime(pid)
	return 100 * float64(after-before) / float64(time.Since(start)), errors.Join(err, errAfter, ctx.Err())
}

// measureLight compares the proxies' CPU use at a request rate at which every request wakes them up.
func (b *bench) measureLight(ctx context.Context, r *report) error {
	used := map[string]float64{}
	for _, t := range b.targets {
		if t.tls || t.name != codis && t.name != twemproxy {
			continue
		}
		c, err := resp.Dial(ctx, resp.ClientOptions{Addr: t.addr()})
		if err != nil {
			return err
		}
		loading, stop := context.WithCancel(ctx)
		var load sync.WaitGroup
		var loadErr error
		load.Go(func() {
			for tick := time.Tick(time.Second / 400); loading.Err() == nil && loadErr == nil; <-tick {
				_, loadErr = c.Do(context.WithoutCancel(ctx), "GET", "key")
			}
		})
		used[t.name], err = cpuPercent(ctx, t.pid())
		stop()
		load.Wait()
		if err := errors.Join(err, loadErr, c.Close()); err != nil {
			return err
		}
		r.addControl(lightTitle, t.name+" CPU %", used[t.name], 0)
	}
	if len(used) == 2 {
		r.addControl(lightTitle, "codis / twemproxy", used[codis]/used[twemproxy], 1.3)
	}
	return nil
}

// measureControl starts a cluster of its own, and measures its idle CPU use and its time to recover from failed masters.
func (b *bench) measureControl(ctx context.Context, w controlWorkload, r *report) error {
	l, err := lab.New(w.name())
	if err != nil {
		return err
	}
	defer l.Close(false)
	nodes, masters, err := b.startCluster(ctx, l, w)
	if err != nil {
		return err
	}
	var members []admin.Node
	if err := demo.Query(ctx, nodes[0].Addr, &members, "CODIS.NODES"); err != nil {
		return err
	}
	at := slices.IndexFunc(nodes, func(n *lab.Node) bool {
		return slices.ContainsFunc(members, func(m admin.Node) bool { return m.ID == n.ID && m.Role == "leader" })
	})
	if at < 0 {
		return errors.New("the cluster has no leader")
	}
	lab.Sleep(ctx, settleTime)
	used, err := cpuPercent(ctx, nodes[at].PID())
	if err != nil {
		return err
	}
	r.addControl(w.title(), "idle leader CPU %", used, w.maxCPU)
	if b.pprofOut != "" {
		url := "http://" + nodes[at].HTTP + "/debug/pprof/profile?seconds=20"
		if err := errors.Join(os.MkdirAll(b.pprofOut, 0o755), download(ctx, url, b.profilePath(w.name()))); err != nil {
			return err
		}
	}
	if w.kill == 0 {
		return nil
	}
	start := time.Now()
	var kills sync.WaitGroup
	for _, master := range masters[:w.kill] {
		kills.Go(master.Kill)
	}
	kills.Wait()
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if err := demo.WaitServed(ctx, []string{nodes[len(nodes)-1].Addr}); err != nil {
		return err
	}
	r.addControl(w.title(), "seconds to serve all slots after killing "+strconv.Itoa(w.kill)+" of the masters", time.Since(start).Seconds(), 4)
	return nil
}

func (b *bench) startCluster(ctx context.Context, l *lab.Lab, w controlWorkload) (nodes []*lab.Node, masters []*lab.Redis, err error) {
	if err := b.build(ctx); err != nil {
		return nil, nil, err
	}
	var groups []demo.Group
	for id := 1; id <= w.groups; id++ {
		master, err := l.StartRedis(ctx, lab.RedisSpec{Name: fmt.Sprint("master ", id), Path: b.redisServer})
		if err != nil {
			return nil, nil, err
		}
		replica, err := l.StartRedis(ctx, lab.RedisSpec{Name: fmt.Sprint("replica ", id), Path: b.redisServer, More: []string{"--replicaof", "127.0.0.1", strconv.Itoa(master.Port)}})
		if err != nil {
			return nil, nil, err
		}
		masters, groups = append(masters, master), append(groups, demo.Group{ID: id, Servers: []string{master.Addr, replica.Addr}})
	}
	var addrs []string
	for i := range w.nodes {
		spec := lab.NodeSpec{ID: fmt.Sprint("n", i+1), Path: b.codis, More: []string{"--pprof"}}
		if i > 0 {
			spec.Join = addrs[0]
		}
		n, err := l.StartNode(ctx, spec)
		if err != nil {
			return nil, nil, err
		}
		nodes, addrs = append(nodes, n), append(addrs, n.Addr)
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	if err := demo.WaitVoters(ctx, addrs); err != nil {
		return nil, nil, err
	}
	for batch := range slices.Chunk(groups, 25) { // concurrently, because each addition waits for its replica
		var adding sync.WaitGroup
		for _, g := range batch {
			adding.Go(func() {
				_, _ = query(ctx, addrs[0], append([]string{"CODIS.GROUP", "ADD", strconv.Itoa(g.ID)}, g.Servers...)...) // Form retries
			})
		}
		adding.Wait()
	}
	return nodes, masters, errors.Join(demo.Form(ctx, addrs[0], groups), demo.WaitServed(ctx, addrs))
}

// addControl adds a row to the control plane table. A goal of 0 means none.
func (r *report) addControl(workload, measure string, value, goal float64) {
	if r.control == nil {
		r.control = lab.Table{{"workload", "measure", "result"}}
	}
	result := fmt.Sprintf("%.2f", value)
	if goal > 0 {
		result = lab.Verdict(value, "<=", goal)
	}
	fmt.Fprintln(os.Stderr, workload+":", measure, result)
	r.control = append(r.control, []string{workload, measure, result})
}
