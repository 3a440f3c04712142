package journal_test

import (
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp/resptest"
	"codis/router/secure"
	"codis/router/secure/securetest"
)

var times = flag.Int("times", 5, "number of random times to rewind to")

// story changes a cluster while a recorder writes to it.
type story struct {
	*cluster
	*recorder
	random *rand.Rand
	// login holds the flags for a rewind.
	login string
	// flushes holds the index of each flush, by the command in its history entry.
	flushes map[string]int
}

func newStory(c *cluster) *story {
	return &story{cluster: c, recorder: startRecorder(c.T, c.addr, rand.New(rand.NewPCG(*seed, 1))), random: rand.New(rand.NewPCG(*seed, 2)), flushes: map[string]int{}}
}

func (c *cluster) history() (changes []topology.Change) {
	nodetest.Must(c.T, json.Unmarshal(c.do("CODIS.JSON", "CODIS.HISTORY", "500").Str, &changes))
	return changes
}

func (c *cluster) awaitJobs() {
	c.T.Helper()
	nodetest.WaitFor(c.T, "the jobs", func() error {
		if jobs := c.do("CODIS.JSON", "CODIS.JOBS").Text(); strings.Contains(jobs, `"ended_at":null`) {
			return fmt.Errorf("%s", jobs)
		}
		return nil
	})
}

// act performs one change.
func (s *story) act(action string) {
	t, servers := s.T, s.servers()
	time.Sleep(time.Duration(s.random.IntN(600)) * time.Millisecond) // the moment is part of the scenario
	switch v := servers[s.random.IntN(len(servers))]; action {
	case "rewrite":
		for _, v := range servers {
			s.rewrite(v)
		}
	case "kill":
		group := slices.DeleteFunc(servers, func(other server) bool { return other.Group != v.Group })
		s.mu.Lock()
		s.quiesce(group...) // the model has no lost writes
		group[0].signal(t, syscall.SIGKILL)
		s.mu.Unlock()
		s.Await("the restart", func(f admin.Fleet) bool {
			return slices.ContainsFunc(nodetest.Attached(f.Machines...), func(now admin.ManagedServer) bool {
				return now.ID == group[0].ID && now.PID != nil && *now.PID != *group[0].PID
			})
		})
	case "flush":
		index := s.flush(s.random.IntN(3) - 1)
		resptest.WaitFor(t, "the flush's history entry", func() bool {
			for _, change := range s.history() {
				_, command, found := strings.Cut(change.What, "run: codis ")
				if _, seen := s.flushes[command]; found && !seen {
					s.flushes[command] = index
					return true
				}
			}
			return false
		})
	default:
		s.Run(action)
		s.awaitJobs()
	}
}

// tell performs the steps in random order, keeping the order within each. It returns the period of the writes.
func (s *story) tell(steps ...[]string) (start, end time.Time) {
	start = time.Now()
	for len(steps) > 0 {
		i := s.random.IntN(len(steps))
		s.T.Log("seed", *seed, "step:", steps[i][0])
		s.act(steps[i][0])
		steps[i] = steps[i][1:]
		steps = slices.DeleteFunc(steps, func(rest []string) bool { return len(rest) == 0 })
	}
	s.Settled()
	s.stop()
	return start, time.Now()
}

func (s *story) rewindTo(at time.Time) {
	s.T.Helper()
	s.Run("rewind --exact --yes --to " + at.Format(time.RFC3339Nano) + s.login)
	least, most := s.window(at)
	s.check(s.cluster.addr, -1, least, most)
}

// verify rewinds to random times, to both sides of cutovers, and to the flushes.
func (s *story) verify(start, end time.Time) {
	var moments []time.Time
	for _, change := range s.history() {
		if at := time.UnixMilli(change.At); strings.HasPrefix(change.What, "moved:") && at.After(start) {
			moments = append(moments, at, at.Add(time.Millisecond))
		}
	}
	s.random.Shuffle(len(moments), func(i, j int) { moments[i], moments[j] = moments[j], moments[i] })
	moments = moments[:min(len(moments), *times)]
	for range *times {
		moments = append(moments, start.Add(time.Duration(s.random.Int64N(int64(end.Sub(start))))))
	}
	for _, at := range moments {
		s.rewindTo(at)
	}
	for command, index := range s.flushes {
		s.flush(-1)
		s.events = s.events[:len(s.events)-1]
		s.Run(command + " --yes" + s.login)
		s.check(s.cluster.addr, s.events[index].db, index, index)
	}
}

// TestRewindMatchesReplay records a workload through changes of all kinds, and compares rewinds with a plain server that has run the
// same commands.
func TestRewindMatchesReplay(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	s := newStory(newCluster(t, 2, 1))
	start, end := s.tell([]string{"kill"}, []string{"flush", "flush"}, []string{"rewrite", "rewrite"},
		[]string{"scale --groups 3", "scale --groups 2"}, []string{"colocate add orders --prefix order:", "colocate del orders"})
	s.verify(start, end)

	middle, dir := start.Add(end.Sub(start)/2), filepath.Join(t.TempDir(), "backup")
	s.Run("backup " + dir + " --at " + strconv.FormatInt(middle.UnixMilli(), 10))
	s.Run("backup --verify " + dir)
	s.Run("rewind --exact --yes --from " + dir)
	least, most := s.window(middle)
	s.check(s.cluster.addr, -1, least, most)

	lost := nodetest.MasterNode(s.Settled(), "n2", "n3")
	if lost == "" {
		lost = "n2"
	}
	s.PowerOff(lost)
	s.Await("the failover", func(f admin.Fleet) bool { return nodetest.MasterNode(f, lost) == "" })
	s.do("DBSIZE")
	// From a promotion until the old master is in sync again, only one machine has the group's writes.
	var gaps []admin.JournalGap
	for _, g := range s.journal().Groups {
		gaps = append(gaps, g.Gaps...)
	}
	if slices.ContainsFunc(gaps, func(gap admin.JournalGap) bool { return !strings.Contains(gap.Reason, "full synchronization") }) {
		t.Errorf("got the gaps %+v", gaps)
	}
	slices.SortFunc(gaps, func(a, b admin.JournalGap) int { return int(a.From - b.From) })
	for range 2 {
		at := start.Add(time.Duration(s.random.Int64N(int64(end.Sub(start)))))
		for _, gap := range gaps {
			if at.UnixMilli() > gap.From-2000 && at.UnixMilli() < gap.Until {
				at = time.UnixMilli(gap.Until + 1)
			}
		}
		s.rewindTo(at)
	}
}

// TestRewindWithTLSUsersAndSites also promotes the standby site, and finally rewinds without the first site's files.
func TestRewindWithTLSUsersAndSites(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	files, tlsAddr := securetest.NewAuthority(t).Issue(t, nil), nodetest.FreeAddr(t)
	c := &cluster{Site: nodetest.NewSite(t)}
	for _, more := range [][]string{{"--site", "east", "--tls-addr", tlsAddr}, {"--site", "east"}, {"--site", "west"}} {
		c.Add(4, append(more, "--tls-cert-file", files.Cert, "--tls-key-file", files.Key, "--tls-ca-cert-file", files.CA)...)
	}
	c.addr, c.ServerTLS = c.Nodes["n3"].Addr, secure.Client{On: true, Files: files}
	c.Relax()
	c.Run("config set backend-tls yes backend-tls-ca-cert-file " + files.CA)
	c.Run("scale --groups 2 --replicas 0")
	c.Run("site standby west")
	c.do("CODIS.USER", "SET", "ann", "on", ">secret", "~*", "+@all", "role:admin")
	c.do("CODIS.USER", "SET", "bob", "on", ">secret", "~*", "+@all", "role:operate")
	s := newStory(c)
	s.login = " --user ann --password secret"
	start, end := s.tell([]string{"flush"}, []string{"rewrite"}, []string{"migrate 0 300 2", "site promote west"})
	c.Refuses("rewind --to 1s --yes --user bob --password secret", "requires the role admin")
	s.verify(start, end)

	dir := filepath.Join(t.TempDir(), "backup")
	for _, args := range [][]string{{"backup", dir, "--at", end.Format(time.RFC3339Nano)}, {"rewind", "--from", dir, "--exact", "--yes"}} {
		nodetest.WantExit(t, 0, "OK", append(args, "--addr", tlsAddr, "--tls", "--cacert", files.CA, "--cert", files.Cert, "--key", files.Key, "--user", "ann", "--password", "secret")...)
	}
	least, most := s.window(end)
	s.check(c.addr, -1, least, most)

	c.PowerOff("n1", "n2")
	s.rewindTo(start.Add(end.Sub(start) / 3))
}
