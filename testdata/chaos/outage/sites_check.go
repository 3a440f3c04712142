package outage

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"codis/admin"
	"codis/admin/demo"
	"codis/admin/fleet/supervisor"
	"codis/router/resp"
	"codis/testdata/chaos/driver"
	"codis/testdata/lab"
	"codis/testdata/lab/ledger"
	"codis/testdata/lab/link"
)

// The kinds of findings that only the scenario "sites" has.
const (
	ClientError driver.Kind = "client-error"
	FullSync    driver.Kind = "full-sync"
	Fsck        driver.Kind = "fsck"
)

const (
	// rulePrefix starts the keys that the co-location rule moves.
	rulePrefix = "ruled:"
	// failoverLoss is how long before a master's death a write may be lost without durability-replicas.
	failoverLoss = 250 * time.Millisecond
	clock        = "15:04:05.000"
)

type period struct{ from, to time.Time }

func (p period) contains(t time.Time) bool { return !t.Before(p.from) && !t.After(p.to) }

// excuse allows the current clients to lose the writes that are acknowledged in a period.
func (t *twoSites) excuse(p period) {
	for _, l := range t.writing {
		t.excused[l] = append(t.excused[l], p)
	}
}

// writeOldKeys writes keys that never change again. Their values are incompressible, so that a full synchronization takes a while.
func (t *twoSites) writeOldKeys(ctx context.Context) error {
	for _, prefix := range []string{"old:", rulePrefix + "old:"} {
		l := &dataSet{prefix: prefix}
		var commands [][]string
		for n := range 1500 {
			value := make([]byte, 1024)
			rand.Read(value)
			commands = append(commands, []string{"HSET", l.key(n), strconv.Itoa(n), string(value)})
			l.End(l.Begin(l.key(n)), ledger.Done)
		}
		if _, err := t.pipeline(ctx, commands); err != nil {
			return err
		}
		t.ledgers = append(t.ledgers, l)
	}
	return nil
}

// pipeline sends commands to the primary site. An error reply is an error.
func (t *twoSites) pipeline(ctx context.Context, commands [][]string) ([]resp.Reply, error) {
	c, err := resp.Dial(ctx, resp.ClientOptions{Addr: t.Primary.Nodes[0].Addr, Timeout: requestTimeout})
	if err != nil {
		return nil, err
	}
	defer c.Close()
	replies, err := c.Pipeline(ctx, commands...)
	if at := slices.IndexFunc(replies, func(r resp.Reply) bool { return r.Err() != nil }); at >= 0 {
		err = replies[at].Err()
	}
	return replies, err
}

// startClients starts a new set of clients at the primary site. Half write each key once, and half keep changing one key.
func (t *twoSites) startClients(ctx context.Context, name string) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	site := new(atomic.Pointer[link.Site])
	site.Store(new(t.Primary))
	t.clients, t.writing, t.stopClients = site, nil, func() { cancel(); running.Wait() }
	for i := range 8 {
		l := &dataSet{prefix: fmt.Sprintf("%s%s%d:", []string{"", rulePrefix}[i%2], name, i), oneKey: i >= 4}
		t.writing, t.ledgers = append(t.writing, l), append(t.ledgers, l)
		running.Go(func() { l.run(ctx, func() []string { return site.Load().Addrs() }) })
	}
	t.background.Go(running.Wait)
}

// checkClients takes the errors that the current clients have seen since the last call.
func (t *twoSites) checkClients(when string, mayFail bool) {
	var failures []error
	for _, l := range t.writing {
		failures = append(failures, l.TakeFailures()...)
	}
	if t.counts["client errors"] += len(failures); len(failures) > 0 && !mayFail {
		t.findf(ClientError, "%s: %d errors, such as %v", when, len(failures), failures[0])
	}
}

// audit checks that every acknowledged write is served, unless its loss is excused.
func (t *twoSites) audit(ctx context.Context, when string) error {
	t.result.acknowledged, t.result.lost = 0, 0
	for _, l := range t.ledgers {
		acknowledged := l.acknowledged()
		numbers := slices.Sorted(maps.Keys(acknowledged))
		var commands [][]string
		for _, n := range numbers {
			commands = append(commands, []string{"HEXISTS", l.key(n), strconv.Itoa(n)})
		}
		var replies []resp.Reply
		if err := eventually(ctx, func() (err error) { replies, err = t.pipeline(ctx, commands); return err }); err != nil {
			return fmt.Errorf("%s: read %s: %w", when, l.prefix, err)
		}
		var missing []int
		for i, n := range numbers {
			if replies[i].Int == 1 {
				continue
			}
			if t.result.lost++; !slices.ContainsFunc(t.excused[l], func(p period) bool { return p.contains(l.EndedAt(n)) }) {
				missing = append(missing, n)
			}
		}
		if t.result.acknowledged += len(numbers); missing != nil {
			t.findf(Lost, "%s: %d writes are missing, such as %s, acknowledged from %s to %s", when, len(missing), l.key(missing[0]),
				l.EndedAt(missing[0]).Format(clock), l.EndedAt(missing[len(missing)-1]).Format(clock))
		}
	}
	return nil
}

// watchLag reads the lag from the standby's nodes. The returned function takes a last reading from each node, and returns the latest
// time before which any reading has promised all writes. Later calls return the same result.
func (t *twoSites) watchLag(ctx context.Context) func() (time.Time, error) {
	var (
		standby, stop = t.Standby, make(chan struct{})
		readers       sync.WaitGroup
		safe          = make([]time.Time, len(standby.Nodes))
	)
	read := func(i int) error {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		asked := time.Now()
		site, err := standby.Status(ctx, standby.Nodes[i])
		if err == nil && site.LagSeconds != nil { // the lag is unknown while a new group has no copy
			if until := asked.Add(-time.Duration(*site.LagSeconds * float64(time.Second))); until.After(safe[i]) {
				safe[i] = until
			}
		}
		return err
	}
	failures := make([]error, len(safe))
	for i := range safe {
		_ = read(i) // before the round starts; the last reading reports failures
		readers.Go(func() {
			for {
				select {
				case <-time.After(200 * time.Millisecond):
					_ = read(i)
				case <-stop:
					failures[i] = read(i)
					return
				}
			}
		})
	}
	return sync.OnceValues(func() (time.Time, error) {
		close(stop)
		readers.Wait()
		latest := slices.MaxFunc(safe, time.Time.Compare)
		if latest.IsZero() {
			failures = append(failures, errors.New("it was never known"))
		}
		if err := errors.Join(failures...); err != nil {
			return latest, fmt.Errorf("read the lag at the standby site: %w", err)
		}
		return latest, nil
	})
}

// checkKeys runs fsck. A forced promotion may leave copies behind, which a repair must remove.
func (t *twoSites) checkKeys(ctx context.Context) error {
	n := t.Primary.Nodes[0]
	var findings []admin.Finding
	if err := demo.Query(ctx, n.Addr, &findings, "CODIS.FSCK"); err != nil {
		return err
	}
	for _, f := range findings {
		if t.log.Print("fsck: ", f.Text); f.Kind != admin.FindOrphans {
			t.findf(Fsck, "%s: %s", f.Kind, f.Text)
		} else {
			t.counts["orphans"] += int(f.Count)
		}
	}
	if t.counts["orphans"] == 0 {
		return nil
	}
	_, repair := n.Command(ctx, "fsck", "--addr", n.Addr, "--repair", "--orphans")
	if _, err := n.Command(ctx, "fsck", "--addr", n.Addr); err != nil || repair != nil {
		t.findf(Fsck, "%v", errors.Join(repair, err))
	}
	return nil
}

// syncLog holds the logs of the managed servers. Transfers are too short to be observed by polling.
type syncLog struct {
	mu   sync.Mutex
	logs map[string]string // by path
}

func (s *syncLog) read(nodes []*lab.Node) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.logs == nil {
		s.logs = map[string]string{}
	}
	for _, n := range nodes {
		paths, _ := filepath.Glob(filepath.Join(supervisor.Root(n.Dir), "*", "redis.log"))
		for _, path := range paths {
			if text, err := os.ReadFile(path); err == nil {
				s.logs[path] = string(text)
			}
		}
	}
}

// fullSync is a completed transfer of a snapshot across the link.
type fullSync struct {
	period
	log string
}

func (s fullSync) String() string {
	return fmt.Sprintf("a full synchronization from %s to %s (%s)", s.from.Format(clock), s.to.Format(clock), s.log)
}

var syncEvent = regexp.MustCompile(`(?m)^\d+:\w (\d+ \w+ \d+ [\d:.]+) . (?:(?:Rec|C)onnecting to (?:MASTER|PRIMARY) \S+:(\d+)|(Full resync from|PSYNC is not possible)|.* sync: Loading DB in memory)`)

// fullSyncs returns the transfers so far, in the order of their start.
func (t *twoSites) fullSyncs() (all []fullSync) {
	t.syncs.read(t.nodes)
	t.syncs.mu.Lock()
	defer t.syncs.mu.Unlock()
	for path, text := range t.syncs.logs {
		atPrimary := slices.ContainsFunc(t.Primary.Nodes, func(n *lab.Node) bool { return strings.HasPrefix(path, n.Dir) })
		remote, began := false, time.Time{}
		for _, m := range syncEvent.FindAllStringSubmatch(text, -1) {
			at, _ := time.ParseInLocation("2 Jan 2006 "+clock, m[1], time.Local)
			switch port, _ := strconv.Atoi(m[2]); {
			case m[2] != "":
				remote = t.Primary.HasPort(port) != atPrimary
			case m[3] != "":
				began = at
			case remote:
				all = append(all, fullSync{period{began, at}, path})
			}
		}
	}
	slices.SortFunc(all, func(a, b fullSync) int { return a.from.Compare(b.from) })
	return all
}

func (t *twoSites) checkSyncs() {
	all := t.fullSyncs()
	t.counts["full syncs"] = len(all)
	for i := 1; i < len(all); i++ {
		if all[i].from.Before(all[i-1].to) {
			t.findf(FullSync, "%v overlaps %v", all[i], all[i-1])
		}
	}
}
