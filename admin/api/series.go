package api

import (
	"context"
	"encoding/json"
	"math"
	"net/http"
	"slices"
	"strconv"
	"time"

	"codis/admin"
	"codis/router/acl"
)

// Sampling intervals. A node keeps an hour and a day of metrics in memory: 2 x 720 samples of 72 bytes for itself and the cluster,
// and 2 x 180 samples of 64 bytes per Redis server.
const (
	sampleEvery = 5 * time.Second
	// serversEvery is the number of node samples per server sample.
	serversEvery = 4
	// firstSample is the delay before the first sample, which gives the node time to collect metrics.
	firstSample = time.Second
)

// seriesNames lists the metrics of a sample in order. The last two exist only for the cluster.
var seriesNames = [...]string{"ops_per_second", "p50_us", "p99_us", "clients", "memory_bytes", "errors_per_second", "slots_moving", "promotions"}

// metrics holds the values of a sample. NaN means unknown.
type metrics [len(seriesNames)]float32

func numbersOf(list ...*float64) (n metrics) {
	for i := range n {
		n[i] = float32(math.NaN())
		if i < len(list) && list[i] != nil {
			n[i] = float32(*list[i])
		}
	}
	return n
}

// sample holds the metrics at one time, given in Unix milliseconds.
type sample struct {
	at            int64
	node, cluster metrics
}

// sampleOf builds a sample from the nodes' reports. If a running node has not reported, the cluster totals are unknown, because a
// partial sum would look like a drop in load.
func sampleOf(nodes []admin.Node, at time.Time) sample {
	s := sample{at: at.UnixMilli(), node: numbersOf(), cluster: numbersOf()}
	if t := admin.TotalsOf(nodes); !slices.ContainsFunc(nodes, unreported) {
		s.cluster = numbersOf(t.OpsPerSecond, t.P50Micros, t.P99Micros, t.Clients, t.MemoryBytes, t.ErrorsPerSecond)
	}
	for _, n := range nodes {
		if f := n.Figures; n.Self {
			s.node = numbersOf(f.OpsPerSecond, f.P50Micros, f.P99Micros, f.Clients, f.MemoryBytes, f.ErrorsPerSecond)
		}
	}
	return s
}

// unreported reports whether a node may be serving clients although its metrics are unknown, because its report is late or there is
// no leader.
func unreported(n admin.Node) bool {
	return n.Figures == (admin.Figures{}) && (n.Up == nil || *n.Up)
}

// meanOfNodes averages several samples into one.
func meanOfNodes(list []sample) sample {
	mean := sample{at: list[len(list)-1].at}
	var node, cluster [][]float32
	for i := range list {
		node, cluster = append(node, list[i].node[:]), append(cluster, list[i].cluster[:])
	}
	setMean(mean.node[:], node)
	setMean(mean.cluster[:], cluster)
	return mean
}

// series holds the metrics of the last hour and day.
type series struct {
	nodes   *timeline[sample]
	servers *timeline[serverSample]
}

func newSeries() series {
	return series{nodes: newTimeline(sampleEvery, meanOfNodes), servers: newTimeline(serversEvery*sampleEvery, meanOfServers)}
}

// run takes samples until ctx is done.
func (s *series) run(ctx context.Context, cfg Config) {
	tick := time.NewTicker(firstSample)
	defer tick.Stop()
	save := func() {
		if err := s.save(cfg.SeriesFile); err != nil {
			cfg.Logger.Warn("cannot save the charts", "component", "api", "error", err)
		}
	}
	defer save()
	var before, sampled []ServerFigures
	for n := 0; ; n++ {
		select {
		case now := <-tick.C:
			tick.Reset(sampleEvery)
			var servers []ServerFigures
			if cfg.Servers != nil {
				servers = cfg.Servers()
			}
			var nodes []admin.Node
			if text, err := cfg.Ops.JSON(ctx, acl.Caller{Name: "series", Role: acl.RoleRead}, "CODIS.NODES"); err == nil && json.Unmarshal(text, &nodes) == nil {
				one := sampleOf(nodes, now)
				one.cluster[6], one.cluster[7] = changesOfServers(before, servers)
				s.nodes.add(one)
			}
			if before = servers; n%serversEvery == 0 {
				s.servers.add(serverSampleOf(sampled, servers, now))
				sampled = servers
			}
			if (n+1)%saveEvery == 0 {
				save()
			}
		case <-ctx.Done():
			return
		}
	}
}

// showSeries responds with one JSON array per metric.
func (a *API) showSeries(w http.ResponseWriter, r *http.Request) error {
	want, err := spanOf(r)
	if err != nil {
		return err
	}
	list, step := a.series.nodes.of(want.day)
	list = slices.DeleteFunc(list, func(one sample) bool { return one.at <= want.since })
	writeJSON(w, http.StatusOK, appendSeries(nil, list, step))
	return nil
}

// appendSeries encodes samples as JSON.
func appendSeries(dst []byte, list []sample, step time.Duration) []byte {
	dst = append(dst, `{"step_ms":`...)
	dst = strconv.AppendInt(dst, step.Milliseconds(), 10)
	dst = appendArray(append(dst, `,"at":`...), list, func(dst []byte, s sample) []byte { return strconv.AppendInt(dst, s.at, 10) })
	for _, part := range []struct {
		name string
		of   func(*sample) *metrics
	}{{"node", func(s *sample) *metrics { return &s.node }}, {"cluster", func(s *sample) *metrics { return &s.cluster }}} {
		dst = append(append(append(dst, `,"`...), part.name...), `":{`...)
		for i, name := range seriesNames {
			if i > 0 {
				dst = append(dst, ',')
			}
			dst = append(append(append(dst, '"'), name...), `":`...)
			dst = appendArray(dst, list, func(dst []byte, s sample) []byte { return appendNumber(dst, part.of(&s)[i]) })
		}
		dst = append(dst, '}')
	}
	return append(dst, '}')
}

func appendArray[T any](dst []byte, list []T, one func([]byte, T) []byte) []byte {
	dst = append(dst, '[')
	for i, s := range list {
		if i > 0 {
			dst = append(dst, ',')
		}
		dst = one(dst, s)
	}
	return append(dst, ']')
}

// appendNumber encodes NaN and infinity, which JSON lacks, as null.
func appendNumber(dst []byte, n float32) []byte {
	if v := float64(n); math.IsNaN(v) || math.IsInf(v, 0) {
		return append(dst, "null"...)
	}
	return strconv.AppendFloat(dst, float64(n), 'f', -1, 32)
}
