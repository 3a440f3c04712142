package mover

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"codis/migrate/pipeline"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// TestMutants checks that each scenario passes with the real mover and fails once its rule from SAFETY.md is broken.
func TestMutants(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	for name, m := range map[string]struct {
		mutate   func(t *trial, m *Mover)
		scenario func(t *trial, mutate func(t *trial, m *Mover)) (violation string)
	}{
		"M2 a deposed leader's connection is not killed": {connectAgain, deposedLeaderScenario},
		"M3 a flushed target is not detected":            {keepMarks, flushScenario},
		"M4 concurrent writes are not copied":            {forgetWrites, writesScenario},
		"M5 replicas are not waited for":                 {forgetReplicas, replicaScenario},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if violation := m.scenario(newTrial(t), func(*trial, *Mover) {}); violation != "" {
				t.Errorf("without the mutation: %s", violation)
			}
			if violation := m.scenario(newTrial(t), m.mutate); violation == "" {
				t.Error("the mutant was not caught")
			}
		})
	}
}

func keepMarks(t *trial, m *Mover) { t.do(t.to, "SET "+m.cfg.Mark+" 1") }

func forgetWrites(t *trial, m *Mover) {
	if err := m.reach(t.tb.Context()); err != nil {
		t.tb.Fatal(err)
	}
	m.dirty.keys.Take()
}

func forgetReplicas(_ *trial, m *Mover) { m.replicas = nil }

func connectAgain(t *trial, m *Mover) {
	for _, c := range []**pipeline.Conn{&m.read, &m.pings[0]} {
		var err error
		if *c, err = pipeline.Dial(t.tb.Context(), m.cfg.From); err != nil {
			t.tb.Fatal(err)
		}
	}
}

func migrateBack(t *trial, _ *Mover) { t.do(t.from, "SET "+t.tags(1)[0]+" back") }

// copied returns a Mover that has copied some keys.
func (t *trial) copied(change func(*Config)) *Mover {
	t.tb.Helper()
	for _, tag := range t.tags(200) {
		t.do(t.from, "SET "+tag+" 1")
	}
	cfg := t.config()
	change(&cfg)
	m := mustOpen(t.tb, cfg)
	if err := m.Run(t.tb.Context()); err != nil {
		t.tb.Fatal(err)
	}
	return m
}

// deposedLeaderScenario stalls a leader between the switch and the deletion of the source's keys. Its successor kills its
// connections, the slots migrate back, and then the old leader resumes.
func deposedLeaderScenario(t *trial, mutate func(*trial, *Mover)) string {
	m := t.copied(func(cfg *Config) { cfg.From.Name = "deposed" })
	if err := m.Finish(t.tb.Context(), time.Now().Add(resptest.Patience)); err != nil {
		t.tb.Fatal(err)
	}
	if _, err := t.from.Client(t.tb).EndNamed(t.tb.Context(), func(name string) bool { return name == "deposed" }); err != nil {
		t.tb.Fatal(err)
	}
	migrateBack(t, m)
	mutate(t, m)
	err := m.Unlink(t.tb.Context())
	if got := t.do(t.from, "GET "+t.tags(1)[0]).Text(); got != "back" {
		return fmt.Sprintf("a key that has come back is %q, %v", got, err)
	}
	return ""
}

func flushScenario(t *trial, mutate func(*trial, *Mover)) string {
	m := t.copied(func(*Config) {})
	t.do(t.to, "FLUSHALL")
	mutate(t, m)
	if err := m.Finish(t.tb.Context(), time.Now().Add(resptest.Patience)); err != nil {
		t.tb.Fatal(err)
	}
	if got, want := t.do(t.to, "EXISTS "+strings.Join(t.tags(200), " ")).Int, int64(200); got != want {
		return fmt.Sprintf("the target has %d of %d keys", got, want)
	}
	return ""
}

func writesScenario(t *trial, mutate func(*trial, *Mover)) string {
	m, tags := t.copied(func(*Config) {}), t.tags(3)
	t.do(t.from, "SET "+tags[0]+" new", "DEL "+tags[1], "RENAME "+tags[2]+" "+tags[1])
	mutate(t, m)
	if err := m.Finish(t.tb.Context(), time.Now().Add(resptest.Patience)); err != nil {
		t.tb.Fatal(err)
	}
	if got := t.do(t.to, "MGET "+tags[0]+" "+tags[1]+" "+tags[2]).Strings(); fmt.Sprint(got) != "[new 1 ]" {
		return fmt.Sprintf("the target has %q", got)
	}
	return ""
}

func replicaScenario(t *trial, mutate func(*trial, *Mover)) string {
	replica := resptest.StartRedis(t.tb, "--replicaof", "127.0.0.1", fmt.Sprint(t.to.Port))
	resptest.WaitFor(t.tb, "the replica", func() bool {
		return resp.ParseInfo(t.do(replica, "INFO replication").Text())["master_link_status"] == "up"
	})
	m := t.copied(func(cfg *Config) {
		cfg.Replicas = []resp.ClientOptions{{Addr: replica.Addr, Timeout: 200 * time.Millisecond}}
	})
	t.do(t.from, "SET "+t.tags(1)[0]+" new")
	replica.Pause(t.tb)
	mutate(t, m)
	if err := m.Finish(t.tb.Context(), time.Now().Add(50*time.Millisecond)); err == nil {
		return "the slots may be switched although the replica is stalled"
	}
	return ""
}
