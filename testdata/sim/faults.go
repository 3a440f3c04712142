package sim

import (
	"cmp"
	"errors"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"codis/testdata/sim/network"
)

// staleDNS is how long a host name keeps its former address.
const staleDNS = 30 * time.Second

// victim is what a fault applies to. server is nil if the machine has none.
type victim struct {
	*machine
	server *server
	step   Step
	random *rand.Rand
}

// fault describes a kind of fault. begin and the function that it returns are called with the world's mutex held.
type fault struct {
	// exclusive faults start or end processes, so a machine has one at a time.
	exclusive bool
	affects   part
	begin     func(v victim) (end func())
}

// part is a set of a machine's processes.
type part uint8

const (
	theNode part = 1 << iota
	itsServers
)

var faults = map[string]fault{
	"kill-node": {true, theNode, func(v victim) func() { v.killNode(); return v.hold() }},
	"stop-node": {true, theNode, func(v victim) func() {
		if v.node != nil {
			v.node.stop()
		}
		return v.hold()
	}},
	"kill-server": {true, itsServers, func(v victim) func() {
		if v.server != nil {
			v.server.kill()
		}
		return func() {}
	}},
	"freeze-node":   {true, theNode, func(v victim) func() { return freeze(v.node) }},
	"freeze-server": {true, itsServers, func(v victim) func() { return freeze(nil, v.server) }},
	"freeze":        {true, theNode | itsServers, func(v victim) func() { return freeze(v.node, slices.Collect(maps.Values(v.servers))...) }},
	"power-cut":     {true, theNode | itsServers, func(v victim) func() { v.cutPower(false); return v.powerOn }},
	"wipe":          {true, theNode | itsServers, wipe},
	"swap":          {true, theNode | itsServers, swapAddresses},
	"clone":         {true, theNode, clone},
	"skew": {false, itsServers, func(v victim) func() {
		v.skew.Store(int64(pick(v.random, -time.Hour, -5*time.Second, 5*time.Second, time.Hour)))
		return func() { v.skew.Store(0) }
	}},
	"slow-disk": {false, theNode, func(v victim) func() {
		v.syncDelay.Store(int64(cmp.Or(v.step.Delay, pick(v.random, 50, 350, 1000, 2000, 4000))) * int64(time.Millisecond))
		return func() { v.syncDelay.Store(0) }
	}},
	"full-disk": {false, itsServers, func(v victim) func() {
		began := time.Now()
		v.full.Store(true)
		return func() { v.w.checkRelieved(v.machine, began); v.full.Store(false) }
	}},
	"stalled-disk": {false, theNode, func(v victim) func() {
		v.stalled.Store(true)
		return func() { v.stalled.Store(false) }
	}},
	"cut": {false, 0, func(v victim) func() { return v.cut(func(m *machine) bool { return m == v.machine }, nil) }},
	"cut-pair": {false, 0, func(v victim) func() {
		return v.cut(func(m *machine) bool { return m == v.machine }, pick(v.random, v.w.machines...))
	}},
	"cut-sites": {false, 0, func(v victim) func() { return v.cut(func(m *machine) bool { return m.site == "east" }, nil) }},
}

// inject applies a fault to each of its victims. Several victims do not recover at the same time.
func (w *world) inject(step Step, r *rand.Rand) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f, duration := faults[step.Do], time.Duration(step.For)*time.Millisecond
	if step.Do == "wipe" { // a node that is still closing would write to its new directory
		duration += 5 * time.Second
	}
	for _, v := range w.victims(step, r) {
		if w.exclusive || f.exclusive && (v.busy || v.host == nil) {
			continue
		}
		lasts, ends := duration, []func(){}
		if step.Target == "all" {
			lasts += pick(r, 0, 0, 2*time.Second, 10*time.Second)
		}
		w.note("%s %s %s for %.1f s", step.Do, v.name, step.Links, lasts.Seconds())
		if f.exclusive {
			ends = append(ends, v.occupy())
		}
		if f.affects&theNode != 0 {
			ends = append(ends, v.nodeFaults.begin())
		}
		if f.affects&itsServers != 0 {
			ends = append(ends, v.faults.begin())
		}
		ends = append(ends, f.begin(v))
		if step.Outage > 0 {
			w.awaitLeases(v.machine, time.Duration(step.Outage)*time.Millisecond)
		}
		w.active.Go(func() {
			time.Sleep(lasts)
			w.note("end of %s %s", step.Do, v.name)
			w.do(func() {
				for _, end := range slices.Backward(ends) {
					end()
				}
			})
		})
	}
}

func (w *world) victims(step Step, r *rand.Rand) (list []victim) {
	v := victim{machine: pick(r, w.originals...), step: step, random: r}
	g := w.pickGroup(step, r)
	if step.Node != 0 {
		v.machine = w.originals[step.Node-1]
	}
	switch step.Target {
	case "all":
		for _, v.machine = range w.originals {
			list = append(list, v)
		}
		return list
	case "leader":
		v.machine = w.leader
	case "master":
		v.server = w.servers[g.Master]
	case "replica":
		v.server = w.servers[pickReplica(r, g)]
	}
	if v.server != nil {
		v.machine = v.server.m
	} else if dirs := slices.Sorted(maps.Keys(v.servers)); dirs != nil {
		v.server = v.servers[pick(r, dirs...)]
	}
	return []victim{v}
}

func (d *disturbance) begin() (end func()) {
	d.active++
	return func() { d.active, d.ended = d.active-1, time.Now() }
}

func (m *machine) occupy() (end func()) {
	m.busy = true
	return func() { m.busy = false }
}

func (m *machine) hold() (end func()) {
	m.held = true
	return func() { m.held = false; m.startNode() }
}

func freeze(node *nodeProcess, servers ...*server) (end func()) {
	var processes []*network.Process
	if node != nil {
		processes = append(processes, node.Process)
	}
	for _, s := range servers {
		if s != nil {
			processes = append(processes, s.Process)
		}
	}
	for _, p := range processes {
		p.Freeze()
	}
	return func() {
		for _, p := range processes {
			p.Thaw()
		}
	}
}

// wipe gives a machine an empty disk. It spares a site that is still taking over, whose only copy of the table may be there.
func wipe(v victim) (end func()) {
	v.cutPower(v.w.state.Sites.Forced == 0 || v.w.state.Voters() > 2)
	v.rejoins = v.random.IntN(2) == 0
	return v.powerOn
}

// cutPower switches a machine off. With wipe, it gets an empty disk.
func (m *machine) cutPower(wipe bool) {
	m.w.losePower(m, wipe)
	if m.powerOff(); wipe {
		m.dir += "-new"
		for i, dir := range m.externals {
			m.externals[i] = filepath.Join(m.dir, filepath.Base(dir))
		}
		clear(m.servers)
	}
}

// cut blocks the packets between the machines inside a set and those outside, or only one other machine.
func (v victim) cut(inside func(*machine) bool, other *machine) (end func()) {
	direction, ports, _ := strings.Cut(v.step.Links, " ")
	in := map[string]bool{}
	for _, m := range v.w.machines {
		if inside(m) || other == nil || m == other {
			in[m.ip] = inside(m)
		}
	}
	block := v.w.net.Cut
	if direction == "reset" {
		block = v.w.net.Reject
	}
	calm, heal := v.w.network.begin(), block(func(from, to string, port int) bool {
		fromIn, fromKnown := in[from]
		toIn, toKnown := in[to]
		return fromKnown && toKnown && fromIn != toIn && direction != map[bool]string{true: "in", false: "out"}[fromIn] &&
			(ports == "all" || ports == "peer" && port == peerPort || ports == "server" && port < clientPort)
	})
	return func() { heal(); calm() }
}

// swapAddresses restarts two machines of a site with each other's IP address. DNS follows after staleDNS.
func swapAddresses(v victim) (end func()) {
	a, w := v.machine, v.w
	b := pick(v.random, w.machines...)
	if b.busy || b.host == nil || b.site != a.site {
		return func() {}
	}
	w.note("%s and %s swap their addresses", a.name, b.name)
	free, calm, resolved := b.occupy(), b.faults.begin(), w.network.begin()
	a.cutPower(false)
	b.cutPower(false)
	a.ip, b.ip = b.ip, a.ip
	w.active.Go(func() {
		time.Sleep(2 * time.Second)
		w.do(func() { a.powerOn(); b.powerOn() })
		time.Sleep(staleDNS)
		w.do(func() {
			w.note("DNS is current")
			w.net.SetName(a.dnsName(), a.ip)
			w.net.SetName(b.dnsName(), b.ip)
			resolved()
		})
	})
	return func() { calm(); free() }
}

// clone copies a machine's disk, and starts the copy at a new address while the original node is down. The original's servers
// keep running. It excludes other faults, since a copy is a legitimate successor of a machine that cannot be reached.
func clone(v victim) (end func()) {
	w, original := v.w, v.machine
	if !w.network.calm() || slices.ContainsFunc(w.machines, func(m *machine) bool { return m != original && m.busy }) {
		return func() {}
	}
	twin := w.addMachine(original.id, original.site)
	if err := copyDirectory(twin.dir, original.dir); err != nil {
		w.violate("model", "clone: %v", err)
	}
	ends := []func(){func() { w.exclusive = false }, twin.powerOff}
	w.exclusive = true
	timer := time.AfterFunc(3*time.Second, func() {
		w.do(func() {
			original.killNode()
			ends = append(ends, original.hold())
			twin.powerOn()
		})
	})
	return func() {
		timer.Stop()
		for _, end := range ends {
			end()
		}
	}
}

// copyDirectory copies what it can, like cp on a directory that is in use.
func copyDirectory(to, from string) error {
	return filepath.WalkDir(from, func(path string, entry os.DirEntry, err error) error {
		target := filepath.Join(to, strings.TrimPrefix(path, from))
		var data []byte
		if err == nil && entry.IsDir() {
			err = os.MkdirAll(target, 0o700)
		} else if data, err = os.ReadFile(path); err == nil {
			err = os.WriteFile(target, data, 0o600)
		}
		if errors.Is(err, os.ErrNotExist) {
			return nil
		}
		return err
	})
}
