package proxy_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

const takeJob = "local id = redis.call('lpop', KEYS[1]) if id then redis.call('hset', 'job:' .. id, 'state', 'taken') end return id"

func TestRefusedRuleLosesNoJob(t *testing.T) {
	a := newAuto(t, 2, 3, "--maxmemory", "20mb")
	a.want("CODIS.CONFIG SET colocate-max-share 20", "OK")
	a.fill("job:100", 70, strings.Repeat("v", 100_000))
	var workers sync.WaitGroup
	for worker := range 4 {
		c := nodetest.DialNode(t, a.Addr(worker%2))
		for range 20 { // the rehearsals see an empty queue
			nodetest.MustDo(t, c, "EVAL", takeJob, "1", "todo")
		}
	}
	for worker := range 4 {
		c := nodetest.DialNode(t, a.Addr(worker%2))
		workers.Go(func() {
			for i := range 50 {
				replies, err := c.Pipeline(t.Context(), []string{"RPUSH", "todo", fmt.Sprint(worker*50 + i)}, []string{"EVAL", takeJob, "1", "todo"})
				if err != nil || !strings.Contains(replies[1].Text(), "CODIS.COLOCATE ADD job PREFIX job: PREFIX 'todo{}'") {
					t.Errorf("got %v, %v", replies, err)
					return
				}
			}
		})
	}
	workers.Wait()
	a.want("LLEN todo", "200")
	nodetest.WaitDone(t, a.addr, a.job("CODIS.COLOCATE ADD job PREFIX job: PREFIX todo{}"))
	a.want("HGET job:"+nodetest.Do(t, a.addr, "EVAL", takeJob, "1", "todo").Text()+" state", "taken")
}

func TestIdleWorkerGetsItsFirstJob(t *testing.T) {
	a := newAuto(t, 1, 3)
	c := nodetest.DialNode(t, a.addr)
	for range 50 {
		nodetest.MustDo(t, c, "EVAL", takeJob, "1", "todo")
	}
	a.want("RPUSH todo 7 8")
	if got := nodetest.MustDo(t, c, "EVAL", takeJob, "1", "todo").Text(); got != "7" {
		t.Errorf("got job %q", got)
	}
	a.want("MULTI; HGET job:7 state; LLEN todo; EXEC", "taken 1")
}

func TestReplacedFunctionIsCheckedOnEveryNode(t *testing.T) {
	resptest.Race(t)
	resptest.Needs(t, 7, 0)
	a := newAuto(t, 2, 2).oneSlot()
	near, far := nodetest.KeyOf(t, a.Cluster, 1), nodetest.KeyOf(t, a.Cluster, 2)
	a.want("CODIS.CONFIG SET colocate suggest; MSET " + near + " near " + far + " far")
	load := func(key string) {
		nodetest.Do(t, a.Addr(0), "FUNCTION", "LOAD", "REPLACE", "#!lua name=lib\nredis.register_function('f', function(keys) return redis.pcall('mget', keys[1], "+key+")[2] end)")
	}
	load("keys[1]")
	var callers sync.WaitGroup
	done := make(chan struct{})
	defer callers.Wait()
	defer close(done)
	for i := range 2 {
		c := nodetest.DialNode(t, a.Addr(i))
		callers.Go(func() {
			for {
				select {
				case <-done:
					return
				default:
				}
				if got := try(t, c, "FCALL f 1 "+near); got != "near" && !strings.HasPrefix(got, "CROSSSLOT") {
					t.Errorf("during a replacement: got %q", got)
					return
				}
			}
		})
	}
	for range 30 {
		load("'" + far + "'")
		a.want("FCALL f 1 "+near, "CROSSSLOT")
		load("keys[1]")
		a.want("FCALL f 1 "+near, "near")
	}
}

func TestScriptDependsOnItsTransaction(t *testing.T) {
	a := newAuto(t, 1, 3)
	const adopt = "if redis.call('exists', KEYS[1]) == 1 then return redis.call('incr', 'children') end"
	replies, err := nodetest.DialNode(t, a.addr).Pipeline(t.Context(), []string{"MULTI"}, []string{"SET", "parent", "1"}, []string{"EVAL", adopt, "1", "parent"}, []string{"EXEC"})
	if got := nodetest.Do(t, a.addr, "GET", "children").Text(); err != nil || got != "1" {
		t.Errorf("got %q after %v, %v", got, replies, err)
	}
}
