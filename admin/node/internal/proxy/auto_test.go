package proxy_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// auto is a cluster with colocate auto. Its commands go to the last node, which is a follower if there are several.
type auto struct {
	*nodetest.Cluster
	t       *testing.T
	addr    string
	servers []*resptest.Server
}

func newAuto(t *testing.T, nodes, groups int, serverArgs ...string) *auto {
	t.Parallel()
	a := &auto{t: t}
	var addrs [][]string
	for range groups {
		a.servers = append(a.servers, resptest.StartRedis(t, serverArgs...))
		addrs = append(addrs, []string{a.servers[len(addrs)].Addr})
	}
	a.Cluster = nodetest.NewCluster(t, nodes, addrs...)
	a.addr = a.Addr(nodes - 1)
	nodetest.RelaxTimeouts(t, a.addr)
	return a
}

// oneSlot makes scripts that only read need rules too.
func (a *auto) oneSlot() *auto {
	a.want("CODIS.CONFIG SET transactions one-slot", "OK")
	return a
}

// try sends a pipeline, whose commands are separated by semicolons, and returns the last reply or the first error.
func try(t *testing.T, client *resp.Client, lines string) string {
	t.Helper()
	var commands [][]string
	for line := range strings.SplitSeq(lines, "; ") {
		commands = append(commands, strings.Fields(line))
	}
	replies, err := client.Pipeline(t.Context(), commands...)
	if err != nil {
		return err.Error()
	}
	for _, reply := range replies {
		if reply.Err() != nil {
			return reply.Err().Error()
		}
	}
	return strings.TrimSpace(nodetest.Flat(replies[len(replies)-1]))
}

func (a *auto) do(lines string) string {
	a.t.Helper()
	client := nodetest.DialNode(a.t, a.addr)
	defer client.Close()
	return try(a.t, client, lines)
}

func (a *auto) want(lines string, parts ...string) {
	a.t.Helper()
	nodetest.WantText(a.t, a.do(lines), parts...)
}

func (a *auto) job(line string) int64 { return nodetest.Do(a.t, a.addr, strings.Fields(line)...).Int }

func (a *auto) state() *topology.State { return a.Nodes[0].Store().State() }

// stray is the start of a script call that declares one key and reads another, which gets their family a rule.
const stray = "EVAL return(1+redis.call('exists',KEYS[1],ARGV[1])*0) 1 "

// wantRules checks the prefixes of the rules, and the exact keys that no prefix covers.
func (a *auto) wantRules(want string) {
	a.t.Helper()
	var got []string
	s := a.state()
	for _, r := range s.Rules {
		for i, prefix := range r.Prefixes {
			if r.Kind == topology.RuleExact {
				if _, by := s.Placement().Locate(*r.DB, []byte(r.Keys()[i])); by.Name != r.Name {
					continue
				}
			}
			got = append(got, prefix+strings.Repeat("ID"+r.Separator, len(r.Separator)))
		}
	}
	if text := strings.Join(slices.Sorted(slices.Values(got)), " "); text != want {
		a.t.Fatalf("got rules %q, want %q", text, want)
	}
}

func (a *auto) fill(prefix string, n int, value string) {
	mset := []string{"MSET"}
	for i := range n {
		mset = append(mset, fmt.Sprint(prefix, i), value)
	}
	nodetest.Do(a.t, a.addr, mset...)
}

func (a *auto) await(what string, ok func(*topology.State) bool) {
	a.t.Helper()
	resptest.WaitFor(a.t, what, func() bool { return ok(a.state()) })
}

func TestAutomaticRulesStartNarrow(t *testing.T) {
	resptest.Long(t)
	a := newAuto(t, 2, 3)
	a.fill("user:", 300, "v")
	a.want("CLIENT SETNAME shell; MSETNX user:1 w user:20 w; GET user:20", "v")
	a.wantRules("user:1{} user:20{}")
	var rules []admin.Rule
	nodetest.Must(t, json.Unmarshal([]byte(a.do("CODIS.JSON CODIS.COLOCATE LIST")), &rules))
	if r := rules[0]; !r.Automatic || r.Command != "MSETNX" || !strings.Contains(string(r.Client), "(calls itself shell)") || *r.Keys != 2 {
		t.Errorf("got rule %+v", r)
	}
	a.want("CODIS.HISTORY", "(calls itself shell) via n2", "automatic co-location rule "+rules[0].Name+" for MSETNX")
	for i := 100; i < 200; i++ {
		a.want(fmt.Sprintf("MULTI; RENAME user:%d user:%d; INCR user:count; EXEC", i, i+1000), fmt.Sprint(i-99))
	}
	a.wantRules("user:")
	var clients sync.WaitGroup
	for i := range 20 {
		clients.Go(func() { a.want(fmt.Sprintf("MSETNX cart:%d 1 cart:%d 1", i, i+100), "1") })
	}
	clients.Wait()
	if jobs := len(a.state().Jobs); jobs > 8 {
		t.Errorf("two families took %d jobs", jobs)
	}
	a.want("RPUSH in x; BLMOVE in out LEFT LEFT 0", "x")
	a.want("RPUSH ids 1 2; MSET weight_1 9 weight_2 8; SORT ids BY weight_* LIMIT 0 1", "2")
	a.want("SET user:moved 7; MOVE user:moved 1; SELECT 1; GET user:moved", "7")
	a.want("MOVE user:count 99", "DB index is out of range")
	a.want("SELECT 2; SET a 1; MULTI; INCR b; DBSIZE; EXEC", "2")
	a.await("the last job", func(s *topology.State) bool { _, running := s.RuleJob(); return !running })
	if left := a.do("CODIS.COLOCATE SUGGEST") + a.do("CODIS.FSCK"); strings.Trim(left, "[]") != "" {
		t.Errorf("left to an operator: %s", left)
	}
}

func TestScriptsGetTheirRulesBeforeTheyRun(t *testing.T) {
	resptest.Long(t)
	resptest.Needs(t, 7, 0)
	a := newAuto(t, 1, 3)
	a.fill("job:", 30, "payload")
	// The first access of an undeclared key is a read that follows a write, and depends on its reply.
	const take = "local id = redis.call('lpop', KEYS[1]) redis.call('incr', KEYS[1]..':taken') return redis.call('get', 'job:'..id)"
	var workers sync.WaitGroup
	for i := range 30 {
		a.want(fmt.Sprint("RPUSH queue ", i))
	}
	for range 30 {
		workers.Go(func() {
			if reply, err := nodetest.Try(t, a.addr, "EVAL", take, "1", "queue"); err != nil || reply.Text() != "payload" {
				t.Errorf("got %q, %v", reply.Text(), err)
			}
		})
	}
	workers.Wait()
	a.want("GET queue:taken", "30")
	a.wantRules("job: queue")

	subscriber := nodetest.DialNode(t, a.addr)
	try(t, subscriber, "SUBSCRIBE news")
	sha := nodetest.Do(t, a.addr, "SCRIPT", "LOAD", "#!lua\nredis.call('publish', 'news', 'x') return redis.call('incr', ARGV[1])").Text()
	a.want("SET count:7 10; MULTI; EVALSHA "+sha+" 1 other:1 count:7; EXEC", "11")
	a.want("EVAL return(redis.call('publish','news','last')) 1 other:1") // from the same server, so it arrives last
	for _, want := range []string{"x", "last"} {
		if message, err := subscriber.Receive(t.Context()); err != nil || message.Array[2].Text() != want {
			t.Errorf("got %s, %v; want %s", nodetest.Flat(message), err, want)
		}
	}

	// A rule for one family of keys does not end the checks for others.
	const count = "EVAL return(redis.call('incr',KEYS[1]..':n')) 1 "
	a.want("MSET red:n 100 green:n 100 blue:n 100 pink:n 100" + strings.Repeat("; "+count+"red", 300))
	a.want(count+"green; "+count+"blue; "+count+"pink; MGET red:n green:n blue:n pink:n", "400 101 101 101")

	// The branch depends on the reply to a write.
	a.want("SET score:1 20")
	for _, want := range []int64{0, 21} {
		if got := nodetest.Do(t, a.addr, "EVAL", "if redis.call('incr', KEYS[1]) % 2 == 0 then return redis.call('incr', ARGV[1]) end", "1", "turn", "score:1").Int; got != want {
			t.Errorf("got score %d, want %d", got, want)
		}
	}

	a.fill("balance:", 6, "100")
	nodetest.Do(t, a.addr, "FUNCTION", "LOAD", "#!lua name=lib\nlocal function pay() local sum = 0 for i = 0, 5 do sum = sum + redis.call('incrby', 'balance:'..i, 5) end return sum end\n"+
		"redis.register_function{function_name='pay', callback=pay}")
	a.want("HELLO 3; FCALL pay 1 account:1", "630")
}

// TestBurstOfFirstCallsWaitsForItsRule sends more calls than are sampled before the first rehearsal has returned.
func TestBurstOfFirstCallsWaitsForItsRule(t *testing.T) {
	resptest.Needs(t, 7, 0)
	a := newAuto(t, 1, 2)
	nodetest.Do(t, a.addr, "FUNCTION", "LOAD", "#!lua name=lib\nredis.register_function('idle', function() end)\n"+
		"redis.register_function('count', function(keys) redis.call('incr', keys[1]) return redis.call('incr', 'total') end)")
	var clients [100]*resp.Client
	for i := range clients {
		clients[i] = nodetest.DialNode(t, a.addr)
		nodetest.MustDo(t, clients[i], "FCALL", "idle", "1", "calls") // completes the node's other preparations
	}
	for _, server := range a.servers {
		server.Do(t, "CLIENT", "PAUSE", "20")
	}
	for _, c := range clients {
		_, err := c.Exchange(t.Context(), resp.AppendCommandStrings(nil, "FCALL", "count", "1", "calls"), 0)
		nodetest.Must(t, err)
	}
	for _, c := range clients {
		if reply, err := c.Receive(t.Context()); err != nil || reply.Int == 0 {
			t.Fatalf("got %s, %v", reply.Text(), err)
		}
	}
	a.want("MGET calls total", "100 100")
}

// TestRehearsalsContinueAfterAStall delays a rehearsal as a fork or another client's slow command would.
func TestRehearsalsContinueAfterAStall(t *testing.T) {
	resptest.Needs(t, 7, 0)
	a := newAuto(t, 1, 2)
	const script = "redis.call('incr', KEYS[1]) return redis.call('incr', ARGV[1])"
	c := nodetest.DialNode(t, a.addr)
	nodetest.MustDo(t, c, "EVAL", script, "1", "calls", "calls")
	for _, server := range a.servers {
		server.Do(t, "CLIENT", "PAUSE", "400")
	}
	nodetest.MustDo(t, c, "EVAL", script, "1", "calls", "calls")
	nodetest.MustDo(t, c, "EVAL", script, "1", "calls", "total")
	a.want("MGET calls total", "5 1")
}

func TestQuarantinedWritesAreReported(t *testing.T) {
	a := newAuto(t, 1, 2).oneSlot()
	for _, server := range a.servers { // as if a script had stranded one of them
		server.Do(t, "SET", "n:1", server.Addr)
	}
	visible := a.do("GET n:1")
	a.want("EVAL return(redis.call('keys','n:*')) 1 n:1; GET n:1", visible)
	nodetest.AwaitWarning(t, a.addr, "name-conflict")
	a.await("the job", func(s *topology.State) bool { _, running := s.RuleJob(); return !running })
	a.want("CODIS.FSCK REPAIR; CODIS.INFO", "quarantined those writes")
	if info := a.do("CODIS.FSCK REPAIR ORPHANS; CODIS.INFO"); strings.Contains(info, "quarantined those writes") {
		t.Errorf("after the repair: %s", info)
	}
	a.want("GET n:1", visible)
}

func TestWatchSurvivesItsRule(t *testing.T) {
	resptest.Long(t)
	a := newAuto(t, 1, 3)
	for i := range 6 { // each rule moves some of these keys
		a.want(fmt.Sprintf("SELECT %d; HSET w%d f v; EXPIRE w%[2]d 100; WATCH w%[2]d; WATCH also%[2]d; MULTI; INCRBY n%[2]d 42; EXEC", i, i), "42")
	}
	a.want("CODIS.CONFIG SET migrate-keys-per-second 1")
	a.fill("{slow}", 20, "v")
	a.fill("{slower}", 30, "v")
	client, done := nodetest.DialNode(t, a.addr), make(chan string)
	try(t, client, "WATCH {slow}1; MULTI; SET {slower}1 lost")
	go func() { done <- try(t, client, "EXEC") }()
	a.await("the job", func(s *topology.State) bool { _, running := s.AutomaticJob(); return running })
	a.want("SET {slow}1 changed; CODIS.CONFIG RESET migrate-keys-per-second")
	if reply := <-done; strings.Contains(reply, "OK") {
		t.Errorf("EXEC missed a change: %s", reply)
	}
	a.want("GET {slower}1", "v")
}

func TestSlowAutomaticJob(t *testing.T) {
	resptest.Long(t)
	a := newAuto(t, 2, 2).oneSlot()
	a.fill("q:", 200, "v")
	a.want("EVAL return(#redis.call('keys','early:*')) 1 early:1", "0")
	resptest.WaitFor(t, "the leader to know the groups' memory, which can take longer than this hold-deadline", func() bool {
		var groups []admin.Group
		nodetest.Must(t, json.Unmarshal(nodetest.Do(t, a.Addr(0), "CODIS.JSON", "CODIS.GROUPS").Str, &groups))
		return !slices.ContainsFunc(groups, func(g admin.Group) bool { return g.Memory == nil || *g.Memory == 0 })
	})
	a.want("CODIS.CONFIG SET migrate-keys-per-second 1 hold-deadline 100ms")
	first := make(chan string)
	go func() { first <- a.do("EVAL return(#redis.call('keys','q:*')) 1 q:a") }()
	a.await("the job", func(s *topology.State) bool { return len(s.Rules) == 2 })
	a.want("MULTI; INCR one; INCR other; EXEC; MSETNX a 1 b 1 c 1", "1") // these need no rule that overlaps
	a.want("EVAL return(#redis.call('keys','free:*')) 1 free:1", "0")
	time.Sleep(300 * time.Millisecond)
	if _, running := a.state().AutomaticJob(); !running {
		t.Fatal("the slow job has ended")
	}

	// The jobs now last about a second, and the operator's commands wait for them.
	a.want("CODIS.CONFIG SET migrate-keys-per-second 100")
	nodetest.WaitDone(t, a.addr, a.job("CODIS.MIGRATE 0 0 2"))
	if reply := <-first; reply != "200" {
		t.Errorf("a request that has waited for longer than hold-deadline got %q", reply)
	}
	nodetest.Binary(t)
	a.fill("r:", 400, "v")
	rules := len(a.state().Rules)
	go func() { first <- a.do("EVAL return(#redis.call('keys','r:*')) 1 r:1") }()
	defer func() { <-first }()
	a.await("the job", func(s *topology.State) bool { return len(s.Rules) > rules })
	nodetest.WantExit(t, 0, "", "backup", t.TempDir()+"/backup", "--addr", a.addr)
}

func TestAutomaticRuleInterruptsMigration(t *testing.T) {
	resptest.Long(t)
	a := newAuto(t, 2, 3)
	a.fill("k:", 1000, "v")
	a.fill("q:", 1000, "v")
	job := a.job("CODIS.MIGRATE 0 1023 3 KEYS 5")
	a.await("a batch", func(s *topology.State) bool { return len(s.Jobs[uint64(job)].Batches) > 0 })
	for i := range 5 {
		a.want(fmt.Sprintf("MSETNX q:%d v q:%d v", i, i+1000), "0")
	}
	if a.wantRules("q:"); a.state().Jobs[uint64(job)].State != topology.JobRunning {
		t.Fatal("the migration has ended")
	}
	a.want(fmt.Sprint("CODIS.JOB ", job, " LIMIT KEYS 1000000"), "OK")
	nodetest.WaitDone(t, a.addr, job)
	var found string
	resptest.WaitFor(t, "a scan during which no rule job ends", func() bool {
		found = a.do("CODIS.FSCK")
		return !strings.Contains(found, "run CODIS.FSCK again")
	})
	if keys := nodetest.ClientKeys(t, a.servers[2]); keys != 2000 || strings.Trim(found, "[]") != "" {
		t.Errorf("the target has %d of 2000 keys; fsck reports %s", keys, found)
	}
}

func TestAutomaticRuleOutlastsFailover(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	pair := nodetest.Replicated(t, 1)
	a := &auto{t: t, Cluster: nodetest.NewCluster(t, 3, []string{resptest.StartRedis(t).Addr}, nodetest.AddrsOf(pair))}
	a.addr = a.Addr(2)
	a.want("CODIS.CONFIG SET hold-deadline 1m down-after 500ms transactions one-slot")
	a.fill("q:", 100, "v")
	nodetest.WaitText(t, a.addr, "CODIS.GROUPS", "failover yes")
	resptest.WaitFor(t, "the replica", func() bool { return nodetest.ClientKeys(t, pair[1]) == nodetest.ClientKeys(t, pair[0]) })
	pair[0].Kill()
	a.want("EVAL return(redis.call('exists',KEYS[1],KEYS[2])) 2 q:1 q:2", "2")
	a.want("DBSIZE", "100")
}

func TestAutomaticRuleOutlastsSwitchover(t *testing.T) {
	resptest.Long(t)
	t.Parallel()
	pair := nodetest.AddrsOf(nodetest.Replicated(t, 1))
	a := &auto{t: t, Cluster: nodetest.NewCluster(t, 1, pair, []string{resptest.StartRedis(t).Addr})}
	a.addr = a.Addr(0)
	nodetest.RelaxTimeouts(t, a.addr)
	a.fill("other:", 3000, "v") // too many for a rule that pins the database
	for i := range 12 {
		nodetest.WaitText(t, a.addr, "CODIS.GROUPS", "failover yes")
		from, to := resptest.Tag(i), resptest.Tag(1023-i)
		a.want(fmt.Sprintf("MSET %s 1 %s 2", from, to), "OK")
		reply := make(chan string, 1)
		time.AfterFunc(time.Duration(i)*2*time.Millisecond, func() { reply <- a.do("RENAME " + from + " " + to) })
		nodetest.Promote(t, a.addr, pair[1-i%2])
		if got := <-reply; got != "OK" {
			t.Fatalf("switchover %d: RENAME got %s", i, got)
		}
	}
}

// The stalls end late in the measurement of a rule, and after its timeout. The scripts' dry runs use the other server.
func TestStalledServerDoesNotDecideOnARule(t *testing.T) {
	resptest.Long(t)
	a := newAuto(t, 2, 2, "--maxmemory", "40mb").oneSlot()
	a.want("CODIS.CONFIG SET colocate-max-share 20", "OK")
	for i, stall := range []time.Duration{2 * time.Second, 4 * time.Second} {
		during := func(lines string) string {
			a.servers[1].Pause(t)
			time.AfterFunc(stall, func() { a.servers[1].Continue(t) })
			return a.do(lines)
		}
		small, big := string(rune('a'+i))+"small:", string(rune('a'+i))+"big:"
		a.fill(small, 100, "v")
		a.fill(big, 110, strings.Repeat("v", 100_000))
		nodetest.WantText(t, during(fmt.Sprintf("EVAL return(#redis.call('keys','%s*')) 1 %[1]s1", small)), "100")
		nodetest.WantText(t, during(fmt.Sprintf("EVAL return(#redis.call('keys','%s*')) 1 %[1]s1", big)), "CROSSSLOT", "colocate-max-share")
	}
}

func TestAutomaticRulesAreBounded(t *testing.T) {
	a := newAuto(t, 1, 2, "--maxmemory", "20mb").oneSlot()
	a.want("CODIS.CONFIG SET colocate-max-share 20", "OK")
	a.fill("big:", 60, strings.Repeat("v", 100_000))
	a.want("EVAL return(redis.call('keys','big:*')) 1 big:1", "CROSSSLOT", "or run CODIS.COLOCATE ADD big PREFIX big:", "more than 20%", "colocate-max-share")
	a.want("MULTI; SET a 1; SET b 1; EVAL return 0; EXEC; ACL SETUSER app on >pw ~t:42:* ~odd:*:x +@all role:read", "OK")
	a.want("AUTH app pw; EVAL return(#redis.call('keys','t:42:*')) 1 t:42:a", "0")
	a.wantRules("a{} b{} t:42:")
	if list := a.do("AUTH app pw; CODIS.COLOCATE LIST") + a.do("AUTH app pw; CODIS.HISTORY"); strings.Contains(list, "a{}") || !strings.Contains(list, "t:42:") {
		t.Errorf("the user sees %s", list)
	}
	a.want("AUTH app pw; CODIS.EXPORT", "NOPERM")
	a.want("CODIS.CONFIG SET colocate-max-jobs 2; MULTI; SET {c} 1; SET {d} 1; EXEC", "OK") // the refusal has not counted
	a.want("MULTI; SET {e} 1; SET {f} 1; EXEC", "EXECABORT", "CROSSSLOT", "colocate-max-jobs")
	a.want("EXISTS {e} {f}", "0")
	a.want("MULTI; SET g 1; SET h 1; EXEC", "OK") // exact keys are not limited
	rules := len(a.state().Rules)
	a.want("CODIS.CONFIG SET colocate suggest colocate-max-jobs 100; RENAME a e", "CROSSSLOT")
	if now := a.state().Rules; len(now) != rules {
		t.Errorf("got rules %v", now)
	}
}

func TestKeysWithoutAPrefixBlockNoOthers(t *testing.T) {
	a := newAuto(t, 1, 2)
	a.fill("other:", 3000, "v")
	a.want("CODIS.CONFIG SET colocate-max-rules 4")
	for i := range 5 {
		id := fmt.Sprintf("%08x-7d44-4f5a-9c1e-%012x", 0x9e3779b9*uint32(i+1), i)
		a.want(fmt.Sprintf("MULTI; HINCRBY %s:a a 1; RPUSH %x:b x; EXEC", id, 0x85ebca6b*uint64(i+7)), []string{"1 1", "CROSSSLOT"}[i/4])
	}
	a.want("RPUSH work3 x; RPOPLPUSH work3 work4", "x")
	for i := range 3 {
		a.want("EVAL return(redis.call('incrby','invoice:'..redis.call('incr',KEYS[1]),7)) 1 nextid; GET nextid", fmt.Sprint(i+1))
	}
}

func TestOperatorOverridesAutomaticRules(t *testing.T) {
	resptest.Long(t)
	a := newAuto(t, 1, 2).oneSlot()
	a.fill("q:", 100, "v")
	a.want(stray+"q:1 q:2; "+stray+"r:a:1 r:a:2", "1")
	nodetest.WaitDone(t, a.addr, a.job("CODIS.COLOCATE ADD wider PREFIX r:"))
	a.want("CODIS.COLOCATE ADD narrower PREFIX q:1 DRYRUN", "is deleted first")
	a.wantRules("q: r:")
	nodetest.WaitDone(t, a.addr, a.job("CODIS.COLOCATE ADD narrower PREFIX q:1"))
	a.wantRules("q:1 r:")
	a.want("RENAME q:1 s:1; DBSIZE", "100")
	a.wantRules("q:1 r: s:1{}")
	nodetest.WaitDone(t, a.addr, a.job("CODIS.COLOCATE DEL "+a.state().Rules[0].Name+" SEPARATE"))
	a.want("RENAME s:1 q:1", "CROSSSLOT", "an operator has deleted rule auto-")

	a.fill("c:", 200, "v")
	a.want("CODIS.CONFIG SET migrate-keys-per-second 1")
	refused := make(chan string)
	go func() { refused <- a.do("EVAL return(redis.call('keys','c:*')) 1 c:1") }()
	a.await("the job", func(s *topology.State) bool { _, running := s.AutomaticJob(); return running })
	job, _ := a.state().AutomaticJob()
	a.want(fmt.Sprint("CODIS.JOB ", job.ID, " CANCEL"))
	nodetest.WantText(t, <-refused, "CROSSSLOT", "an operator has deleted")
}

func TestGrowthAppliesRecordedRules(t *testing.T) {
	a := newAuto(t, 2, 1)
	a.want("CODIS.GROUP ADD 2 " + resptest.StartRedis(t).Addr + "; ACL SETUSER app on >pw ~t:42:* +@all")
	repeated := func(format string) (lines string) { // fewer requests are left to rules for exact keys
		for i := range 8 {
			lines += "; " + fmt.Sprintf(format, 2*i, 2*i+1)
		}
		return lines
	}
	a.want("AUTH app pw" + repeated("MSETNX t:42:x:%d 1 t:42:x:%d 2") + "; MSETNX t:42:a 1 t:42:b 1") // one object is no evidence
	for _, name := range []string{"ann", "bob", "eve", "joe"} {                                       // one user's prefixes would become u:
		a.want(fmt.Sprintf("ACL SETUSER %[1]s on >pw ~u:%[1]s:* +@all; AUTH %[1]s pw", name)+repeated("MSETNX u:"+name+":%d 1 u:"+name+":%d 2"), "1")
	}
	a.want("MULTI; MSET cache:1 a cache:2 b; EXPIRE cache:1 100; EXPIRE cache:2 100; EXEC; EVAL return(redis.call('incr',KEYS[1]..':n')) 1 dramatiq", "1")
	a.want("PING" + repeated("MSETNX obj:%[1]d 1 obj:%[1]d:tags %d"))
	a.want("CODIS.CONFIG SET colocate-max-share 20", "OK")
	a.fill("big:", 70, strings.Repeat("v", 100_000))
	a.servers[0].Do(t, "CONFIG", "SET", "maxmemory", "20mb")
	nodetest.WaitText(t, a.addr, "CODIS.JSON CODIS.INFO", `"size_bytes":20971520`)
	a.want("PING"+repeated("MSETNX big:%d v big:%d v")+"; CODIS.REBALANCE", "BUSY", "colocate-max-share", "PREFIX big:")
	a.want("CODIS.CONFIG SET colocate-max-share 50; CODIS.REBALANCE DRYRUN", "an automatic rule keeps together keys dramatiq*")
	a.wantRules("")
	nodetest.WaitDone(t, a.addr, a.job("CODIS.REBALANCE"))
	a.wantRules("big: dramatiq obj:ID: u:ann: u:bob: u:eve: u:joe:")
	a.want("EVAL return(redis.call('incr',KEYS[1]..':n')) 1 dramatiq", "2")
	a.want("RENAME t:42:a t:42:b", "OK")
}

func TestWideAutomaticRuleIsReported(t *testing.T) {
	resptest.Long(t)
	a := newAuto(t, 1, 2).oneSlot()
	a.want(stray+"q:1 q:2", "1")
	a.fill("q:", 12_000, "v")
	a.fill("other:", 1000, "v")
	nodetest.AwaitWarning(t, a.addr, "colocation-skew", "% of the keys")
}
