package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"codis/router/resp"
	"codis/testdata/lab"
)

// shape is a kind of big key. Its script writes the elements numbered ARGV[1] to ARGV[2]. If writes is not 0, a client writes the
// key that many times per second during migrations.
type shape struct {
	name     string
	elements int
	script   string
	writes   int
}

const fillHash = `for i=ARGV[1],ARGV[2] do redis.call('HSET',KEYS[1],'field:'..i,'value:'..i) end`

// shapes lists keys for which DUMP or RESTORE would take a second or more.
var shapes = []shape{
	{"hash of 1,000,000 fields", 1_000_000, fillHash, 0},
	{"hash of 2,000,000 fields, written 1,000 times a second", 2_000_000, fillHash, 1000},
	{"set of 5,000,000 members", 5_000_000, `for i=ARGV[1],ARGV[2] do redis.call('SADD',KEYS[1],'member:'..i) end`, 0},
	{"list of 1,000,000 elements", 1_000_000, `for i=ARGV[1],ARGV[2] do redis.call('RPUSH',KEYS[1],'element:'..i) end`, 0},
	{"sorted set of 1,000,000 members", 1_000_000, `for i=ARGV[1],ARGV[2] do redis.call('ZADD',KEYS[1],i/3,'member:'..i) end`, 0},
	{"stream of 1,000,000 entries, 300,000 pending", 1_000_000, `for i=ARGV[1],ARGV[2] do redis.call('XADD',KEYS[1],i..'-1','f',i) end
if ARGV[1]=='1' then redis.call('XGROUP','CREATE',KEYS[1],'g','0') end
if tonumber(ARGV[2])<=300000 then redis.call('XREADGROUP','GROUP','g','c'..ARGV[1]%7,'COUNT',10000,'STREAMS',KEYS[1],'>') end`, 0},
	{"string of 512 MB", 512, `redis.call('APPEND',KEYS[1],string.rep('x',1048576*(ARGV[2]-ARGV[1]+1)))`, 0},
}

const bigName = "bigkey"

// measureBig migrates each kind of big key back and forth, together with all other keys and under live traffic.
func (b *bench) measureBig(ctx context.Context) (lab.Table, error) {
	t := lab.Table{{"a big key among the others", "job", "p99 idle", "p99", "ratio, goal 3", "ratios of all rounds", "longest", "longest command at a server", "longest write to the key"}}
	for _, s := range shapes {
		if !strings.HasPrefix(s.name, b.only) {
			continue
		}
		r, err := b.measureShape(ctx, s)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", s.name, err)
		}
		t = append(t, []string{s.name, fmt.Sprintf("%.1f s", lab.Median(r.jobs)), fmt.Sprintf("%.2f ms", lab.Median(r.idle)), fmt.Sprintf("%.2f ms", lab.Median(r.busy)),
			lab.Verdict(lab.Median(r.ratios), "<=", 3), fmt.Sprintf("%.2f", r.ratios), fmt.Sprintf("%.1f ms", r.longest), r.command.String(), fmt.Sprintf("%.1f ms, p99 %.1f", lab.Percentile(r.writes, 1), lab.Percentile(r.writes, 0.99))})
		fmt.Fprintln(os.Stderr, t[len(t)-1])
	}
	return t, nil
}

// bigResults holds the results of all rounds for one shape.
type bigResults struct {
	jobs               []float64 // durations in seconds
	idle, busy, ratios []float64 // p99 in ms, and busy/idle
	longest            float64   // the longest request, in ms
	command            slowCommand
	writes             []float64 // write latencies of the big key during its migrations, in ms
}

// measureShape migrates one big key repeatedly, and checks after each round that its value is intact.
func (b *bench) measureShape(ctx context.Context, s shape) (r bigResults, err error) {
	if err := b.fillBig(ctx, s); err != nil {
		return r, err
	}
	was, err := b.digest(ctx)
	if err != nil {
		return r, err
	}
	for round := range b.rounds {
		writer := b.writeBig(ctx, s)
		err := b.bigRound(ctx, &r)
		waits, wrong := writer()
		if r.writes = append(r.writes, waits...); errors.Join(err, wrong) != nil {
			return r, fmt.Errorf("round %d: %w", round+1, errors.Join(err, wrong))
		}
		if s.writes > 0 {
			continue
		}
		if is, err := b.digest(ctx); err != nil || is != was {
			return r, errors.Join(err, fmt.Errorf("round %d: digest %s, before %s", round+1, is, was))
		}
	}
	_, err = query(ctx, b.masters[b.at].Addr, "UNLINK", bigName)
	return r, err
}

// writeBig writes fields of the big key at the shape's rate until stop is called. stop verifies the written fields and returns each
// write's latency in ms, measured from its scheduled time.
func (b *bench) writeBig(ctx context.Context, s shape) (stop func() ([]float64, error)) {
	if s.writes == 0 {
		return func() ([]float64, error) { return nil, nil }
	}
	writing, end := context.WithCancel(ctx)
	var waits []float64
	var failed error
	var writer sync.WaitGroup
	writer.Go(func() { waits, failed = b.writeFields(writing, s) })
	return func() ([]float64, error) {
		end()
		writer.Wait()
		return waits, failed
	}
}

func (b *bench) writeFields(ctx context.Context, s shape) (waits []float64, err error) {
	c, err := b.dialNode(ctx, 0)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	written := map[string]string{}
	every := time.Second / time.Duration(s.writes)
	for due := time.Now(); ctx.Err() == nil; due = due.Add(every) {
		lab.Sleep(ctx, time.Until(due))
		field, value := "field:"+strconv.Itoa(rand.IntN(s.elements)), strconv.Itoa(len(waits))
		if _, err := c.Do(context.Background(), "HSET", bigName, field, value); err != nil {
			return waits, err
		}
		written[field] = value
		waits = append(waits, float64(time.Since(due).Microseconds())/1000)
	}
	for field, value := range written {
		if r, err := c.Do(context.Background(), "HGET", bigName, field); err != nil || r.Text() != value {
			return waits, fmt.Errorf("%s is %q, %w, and not %q", field, r.Text(), err, value)
		}
	}
	return waits, nil
}

// bigRound measures the live traffic without a migration, and then during one.
func (b *bench) bigRound(ctx context.Context, r *bigResults) error {
	lab.Sleep(ctx, time.Second) // the servers may still be busy with earlier work
	for _, master := range b.masters {
		if err := awaitLazyFree(ctx, master.Addr); err != nil {
			return err
		}
		for _, cmd := range [][]string{{"CONFIG", "SET", "slowlog-log-slower-than", "200"}, {"CONFIG", "SET", "slowlog-max-len", "100000"}, {"SLOWLOG", "RESET"}} {
			if _, err := query(ctx, master.Addr, cmd...); err != nil {
				return err
			}
		}
	}
	idle := b.during(ctx, func(ctx context.Context) { lab.Sleep(ctx, b.idle) })
	var took time.Duration
	var err error
	busy := b.during(ctx, func(ctx context.Context) { took, err = b.move(ctx, 1-b.at) })
	if err != nil {
		return err
	}
	if busy.errors > 0 {
		return fmt.Errorf("%d errors %s", busy.errors, busy.lastError)
	}
	before, p99 := lab.Percentile(idle.latencies, 0.99), lab.Percentile(busy.latencies, 0.99)
	r.jobs = append(r.jobs, took.Seconds())
	r.idle, r.busy, r.ratios = append(r.idle, before), append(r.busy, p99), append(r.ratios, p99/before)
	r.longest = max(r.longest, lab.Percentile(busy.latencies, 1))
	fmt.Fprintf(os.Stderr, "big key among the others %.1f s, p99 %.2f ms, idle %.2f ms: %.2f times\n", took.Seconds(), p99, before, p99/before)
	if b.timeline {
		if err := busy.timeline(3*before).Write(os.Stderr, b.markdown); err != nil {
			return err
		}
	}
	return b.slowest(ctx, &r.command)
}

// awaitLazyFree waits until a server has freed the memory of unlinked keys.
func awaitLazyFree(ctx context.Context, addr string) error {
	for ctx.Err() == nil {
		r, err := query(ctx, addr, "INFO", "memory")
		if err != nil || resp.ParseInfo(r.Text())["lazyfree_pending_objects"] == "0" {
			return err
		}
		lab.Sleep(ctx, 100*time.Millisecond)
	}
	return ctx.Err()
}

// digest returns the digest of the big key's value.
func (b *bench) digest(ctx context.Context) (string, error) {
	r, err := query(ctx, b.masters[b.at].Addr, "DEBUG", "DIGEST-VALUE", bigName)
	if err != nil {
		return "", err
	}
	return r.Array[0].Text(), nil
}

// slowCommand is an entry of a server's slow log.
type slowCommand struct {
	took  time.Duration
	name  string
	group int
}

func (c slowCommand) String() string {
	return fmt.Sprintf("%.1f ms, %s at group %d", float64(c.took.Microseconds())/1000, c.name, c.group)
}

// slowest updates c if a master's slow log has a slower command.
func (b *bench) slowest(ctx context.Context, c *slowCommand) error {
	for i, master := range b.masters {
		log, err := query(ctx, master.Addr, "SLOWLOG", "GET", "100000")
		if err != nil {
			return err
		}
		for _, e := range log.Array {
			if took := time.Duration(e.Array[2].Int) * time.Microsecond; took > c.took {
				*c = slowCommand{took, e.Array[3].Array[0].Text(), i + 1}
			}
		}
	}
	return nil
}

// fillBig writes a big key directly to its master, in batches.
func (b *bench) fillBig(ctx context.Context, s shape) error {
	part := min(s.elements, 10_000)
	if s.elements < 10_000 {
		part = 16
	}
	for first := 1; first <= s.elements; first += part {
		last := min(first+part-1, s.elements)
		if _, err := query(ctx, b.masters[b.at].Addr, "EVAL", s.script+" return 1", "1", bigName, strconv.Itoa(first), strconv.Itoa(last)); err != nil {
			return err
		}
	}
	return nil
}
