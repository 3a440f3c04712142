package api

import (
	"bytes"
	"encoding/gob"
	"errors"
	"io/fs"
	"os"
	"time"

	"codis/admin/internal/atomicfile"
)

// saveEvery is the number of samples between two saves. It bounds what a crash loses to five minutes.
const saveEvery = 60

// savedSeries is the content of Config.SeriesFile. In each array, index 0 holds the samples of the last hour, and index 1 those of the
// last day.
type savedSeries struct{ Nodes, Servers [2][]savedSample }

// savedSample is the stored form of a sample or a serverSample. It uses slices instead of arrays, so that a version with more or fewer
// metrics can still read the file.
type savedSample struct {
	At            int64
	Node, Cluster []float32
	Servers       []savedPoint
}

type savedPoint struct {
	Addr    string
	Group   int
	Numbers []float32
}

// save replaces the file, unless path is empty.
func (s *series) save(path string) error {
	if path == "" {
		return nil
	}
	saved := savedSeries{
		Nodes: s.nodes.export(func(one sample) savedSample {
			return savedSample{At: one.at, Node: one.node[:], Cluster: one.cluster[:]}
		}),
		Servers: s.servers.export(func(one serverSample) savedSample {
			out := savedSample{At: one.at}
			for _, p := range one.list {
				out.Servers = append(out.Servers, savedPoint{p.addr, p.group, p.numbers[:]})
			}
			return out
		}),
	}
	// The name is fixed, so that crashes leave at most one temporary file.
	temp, err := os.OpenFile(path+".tmp", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	return atomicfile.Commit(temp, path, func(f *os.File) error { return gob.NewEncoder(f).Encode(saved) })
}

// load reads the file, if it exists. It must precede the first sample.
func (s *series) load(path string, now time.Time) error {
	content, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	var saved savedSeries
	if err := gob.NewDecoder(bytes.NewReader(content)).Decode(&saved); err != nil {
		return err
	}
	s.nodes.restore(saved.Nodes, now, func(one savedSample) sample {
		out := sample{at: one.At, node: numbersOf(), cluster: numbersOf()}
		copy(out.node[:], one.Node)
		copy(out.cluster[:], one.Cluster)
		return out
	})
	s.servers.restore(saved.Servers, now, func(one savedSample) serverSample {
		out := serverSample{at: one.At}
		for i, p := range one.Servers {
			out.list = append(out.list, serverPoint{addr: p.Addr, group: p.Group})
			copy(out.list[i].numbers[:], p.Numbers)
		}
		return out
	})
	return nil
}

func (p *timeline[T]) export(convert func(T) savedSample) (saved [2][]savedSample) {
	for i := range saved {
		list, _ := p.of(i == 1)
		for _, one := range list {
			saved[i] = append(saved[i], convert(one))
		}
	}
	return saved
}

// restore adds the samples that are still in range. An empty sample after them makes the downtime a gap in the charts.
func (p *timeline[T]) restore(saved [2][]savedSample, now time.Time, convert func(savedSample) T) {
	step := p.every.Milliseconds()
	for i, into := range []*ring[T]{&p.hour, &p.day} {
		last := now.UnixMilli()
		for _, one := range saved[i] {
			if age := now.UnixMilli() - one.At; age >= 0 && age < step*int64(p.count) {
				into.add(convert(one), p.count)
				last = one.At
			}
		}
		if now.UnixMilli()-last > 2*step {
			into.add(convert(savedSample{At: last + step}), p.count)
		}
		step *= perDay
	}
}
