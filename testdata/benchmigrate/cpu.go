package main

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"
	"time"

	"codis/testdata/lab"
)

// usage is a snapshot of the CPU time used by the machine and by each process.
type usage struct {
	at        time.Time
	processes []time.Duration
	// idle, stolen and all are clock ticks summed over all cores; see proc(5). Stolen time went to other virtual machines, and a
	// large amount makes the measurement unreliable.
	idle, stolen, all int64
}

// process identifies a measured process. The benchmark's own process generates the traffic.
type process struct {
	name string
	pid  int
}

func (b *bench) processes() []process {
	p := []process{{"clients", os.Getpid()}}
	for i, master := range b.masters {
		p = append(p, process{fmt.Sprintf("master %d", i+1), master.PID()})
	}
	for _, n := range b.running {
		p = append(p, process{"node " + n.ID, n.PID()})
	}
	return p
}

func (b *bench) usage() (u usage, err error) {
	u.at = time.Now()
	for _, p := range b.processes() {
		worked, err := lab.CPUTime(p.pid)
		if err != nil {
			return u, err
		}
		u.processes = append(u.processes, worked)
	}
	text, err := os.ReadFile("/proc/stat")
	if err != nil {
		return u, err
	}
	line, _, _ := strings.Cut(string(text), "\n")
	for i, field := range strings.Fields(line)[1:] {
		ticks, err := strconv.ParseInt(field, 10, 64)
		if err != nil {
			return u, fmt.Errorf("/proc/stat: %w", err)
		}
		switch {
		case i == 3 || i == 4:
			u.idle += ticks
		case i == 7:
			u.stolen = ticks
		}
		if i < 8 {
			u.all += ticks
		}
	}
	return u, nil
}

// cpuReport is a table of the CPU time that each process used during a job.
type cpuReport struct {
	lab.Table
	// stolen and others are the fractions of total CPU time used by other virtual machines and by unrelated local processes.
	stolen, others float64
}

// measuredMove migrates all keys to the other group, and returns the duration and the CPU usage.
func (b *bench) measuredMove(ctx context.Context) (time.Duration, cpuReport, error) {
	from, err := b.usage()
	if err != nil {
		return 0, cpuReport{}, err
	}
	took, err := b.move(ctx, 1-b.at)
	if err != nil {
		return 0, cpuReport{}, err
	}
	to, err := b.usage()
	return took, b.since(from, to), err
}

// since returns the average number of cores that each process used between two snapshots.
func (b *bench) since(from, to usage) cpuReport {
	head, row := []string{"ms"}, []string{strconv.FormatInt(to.at.Sub(from.at).Milliseconds(), 10)}
	var ours time.Duration
	for i, p := range b.processes() {
		ours += to.processes[i] - from.processes[i]
		head = append(head, p.name)
		row = append(row, fmt.Sprintf("%.2f", (to.processes[i]-from.processes[i]).Seconds()/to.at.Sub(from.at).Seconds()))
	}
	share := func(ticks int64) float64 { return float64(ticks) / float64(max(1, to.all-from.all)) }
	idle, stolen := share(to.idle-from.idle), share(to.stolen-from.stolen)
	others := max(0, 1-idle-stolen-ours.Seconds()/(to.at.Sub(from.at).Seconds()*float64(runtime.NumCPU())))
	head, row = append(head, "idle", "stolen", "others"), append(row, fmt.Sprintf("%.0f %%", 100*idle), fmt.Sprintf("%.0f %%", 100*stolen), fmt.Sprintf("%.0f %%", 100*others))
	return cpuReport{lab.Table{head, row}, stolen, others}
}
