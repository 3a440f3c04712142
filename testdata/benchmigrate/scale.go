package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"codis/router/resp"
	"codis/testdata/lab"
)

// dataset is the content of a group, half of which is migrated.
type dataset struct {
	keys  int
	mixed bool
}

func parseDatasets(text string) (sets []dataset, err error) {
	for item := range strings.SplitSeq(text, ",") {
		number, mixed := strings.CutPrefix(item, "mixed:")
		keys, err := strconv.Atoi(number)
		if err != nil || keys < 1000 {
			return nil, fmt.Errorf("-scale: %q is not N or mixed:N with N of at least 1000", item)
		}
		sets = append(sets, dataset{keys, mixed})
	}
	return sets, nil
}

func (d dataset) String() string {
	if d.mixed {
		return fmt.Sprintf("%d of mixed types", d.keys)
	}
	return fmt.Sprintf("%d strings", d.keys)
}

// load writes 100-byte strings, or equal numbers of expiring strings, streams, and four kinds of 10-element collections.
func (d dataset) load(ctx context.Context, addr string) error {
	if !d.mixed {
		const step = 1_000_000 // a longer command would get the server reported as down
		for i := 0; i < d.keys; i += step {
			if _, err := query(ctx, addr, "DEBUG", "POPULATE", strconv.Itoa(min(step, d.keys-i)), fmt.Sprint("key", i/step), "100"); err != nil {
				return err
			}
		}
		return nil
	}
	c, err := resp.Dial(ctx, resp.ClientOptions{Addr: addr, Timeout: time.Minute})
	if err != nil {
		return err
	}
	defer c.Close()
	var pairs []string
	for i := range 10 {
		pairs = append(pairs, strconv.Itoa(i), fmt.Sprint("element:", i))
	}
	kinds := []struct {
		command string
		args    []string
	}{{"SET", []string{strings.Repeat("v", 100), "EX", "86400"}}, {"HSET", pairs}, {"ZADD", pairs}, {"RPUSH", pairs[:10]}, {"SADD", pairs[:10]}, {"XADD", []string{"1-1", "f", "v"}}}
	for i := 0; i < d.keys; {
		var commands [][]string
		for ; i < d.keys && len(commands) < 1000; i++ {
			kind := kinds[i%len(kinds)]
			commands = append(commands, append([]string{kind.command, key(i)}, kind.args...))
		}
		if _, err := c.Pipeline(ctx, commands...); err != nil { // the replies need no check: dataset.measure verifies the key count
			return err
		}
	}
	return nil
}

// cost is the result of one migration.
type cost struct{ rate, cpu float64 } // keys/s, and microseconds per key in all processes

// measure loads the first master and migrates. The clock runs until the source has deleted the keys.
func (d dataset) measure(ctx context.Context, masters [2]*lab.Redis, pids []int, migrate func() (time.Duration, error)) (cost, error) {
	if err := d.load(ctx, masters[0].Addr); err != nil {
		return cost{}, err
	}
	pids = append(pids, masters[0].PID(), masters[1].PID())
	before, err := lab.TotalCPU(pids...)
	if err != nil {
		return cost{}, err
	}
	began := time.Now()
	if _, err := migrate(); err != nil {
		return cost{}, err
	}
	var keys [2]resp.Reply
	for i, s := range masters {
		if keys[i], err = query(ctx, s.Addr, "DBSIZE"); err != nil {
			return cost{}, err
		}
	}
	took := time.Since(began)
	const reservedKeys = 4
	if extra := keys[0].Int + keys[1].Int - int64(d.keys); extra < 0 || extra > reservedKeys {
		return cost{}, fmt.Errorf("the masters have %d and %d of %d keys", keys[0].Int, keys[1].Int, d.keys)
	}
	after, err := lab.TotalCPU(pids...)
	moved := float64(keys[1].Int)
	return cost{moved / took.Seconds(), (after - before).Seconds() * 1e6 / moved}, err
}

// inLab runs a measurement with a fresh set of processes.
func inLab(o options, measure func(*bench) (cost, error)) (cost, error) {
	l, err := lab.New("benchmigrate")
	if err != nil {
		return cost{}, err
	}
	defer l.Close(false)
	o.nodes, o.keys, o.redisServer = 1, 0, o.valkey
	return measure(&bench{options: o, lab: l})
}

// scaleRow compares Codis with Valkey's own migration on one dataset.
func scaleRow(ctx context.Context, o options, d dataset) ([]string, error) {
	var rates, cpus [2][]float64
	peak := 0 // kB
	codis := func(b *bench) (cost, error) {
		if err := b.start(ctx); err != nil {
			return cost{}, err
		}
		node := b.running[0].PID()
		c, err := d.measure(ctx, b.masters, []int{node}, func() (time.Duration, error) { return b.moveSlots(ctx, 0, 511, 1) })
		if err != nil {
			return c, err
		}
		text, err := lab.ProcField(fmt.Sprintf("/proc/%d/status", node), "VmHWM")
		kB, _ := strconv.Atoi(strings.TrimSuffix(text, " kB"))
		peak = max(peak, kB)
		return c, err
	}
	valkey := func(b *bench) (cost, error) {
		r, err := b.startValkey(ctx)
		if err != nil {
			return cost{}, err
		}
		return d.measure(ctx, [2]*lab.Redis{r.masters[0].Redis, r.masters[1].Redis}, nil, func() (time.Duration, error) { return r.moveUpTo(ctx, 8191) })
	}
	for range o.rounds {
		for i, measure := range []func(*bench) (cost, error){codis, valkey} {
			c, err := inLab(o, measure)
			if err != nil {
				return nil, fmt.Errorf("%v: %w", d, err)
			}
			rates[i], cpus[i] = append(rates[i], c.rate), append(cpus[i], c.cpu)
		}
	}
	rate := func(i int) string { return fmt.Sprintf("%.0f", lab.Median(rates[i])) }
	cpu := func(i int) string { return fmt.Sprintf("%.1f", lab.Median(cpus[i])) }
	return []string{d.String(), rate(0), rate(1), fmt.Sprintf("%.2f", lab.Median(rates[0])/lab.Median(rates[1])), cpu(0), cpu(1), strconv.Itoa(peak >> 10)}, nil
}

func runScale(ctx context.Context, o options) error {
	sets, err := parseDatasets(o.scale)
	if err != nil {
		return err
	}
	table := lab.Table{{"keys in the group", "Codis keys/s", "Valkey keys/s", "ratio", "Codis CPU us/key", "Valkey CPU us/key", "node peak MB"}}
	for _, d := range sets {
		row, err := scaleRow(ctx, o, d)
		if err != nil {
			return err
		}
		fmt.Fprintln(os.Stderr, strings.Join(row, "  "))
		table = append(table, row)
	}
	fmt.Println(lab.DescribeMachine(ctx))
	fmt.Println(lab.Version(ctx, o.valkey, "--version"))
	return table.Write(os.Stdout, o.markdown)
}
