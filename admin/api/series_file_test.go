package api

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestSavedSeriesShowsTheDowntime(t *testing.T) {
	path, before := filepath.Join(t.TempDir(), "charts"), newSeries()
	for i := range int64(perDay) {
		before.nodes.add(sample{at: i * 5000, node: numbersOf(new(7.0)), cluster: numbersOf()})
	}
	before.servers.add(serverSample{list: []serverPoint{{addr: "a:1", group: 1, numbers: serverNumbers{9}}}})
	for seconds, want := range map[int64][3]string{116: {"7,7]", "[7]", "[9,null]"}, 200: {"7,null]", "[7]", "[9,null]"}, 7200: {`"at":[]`, "[7,null]", `"at":[]`}} {
		after := newSeries()
		if err := errors.Join(before.save(path), after.load(path, time.Unix(seconds, 0))); err != nil {
			t.Fatal(err)
		}
		for i, got := range [][]byte{appendSeries(nil, after.nodes.hour.all(), 0), appendSeries(nil, after.nodes.day.all(), 0), appendServers(nil, after.servers.hour.all(), 1, 0)} {
			if !strings.Contains(string(got), want[i]) {
				t.Errorf("at %d s: got %s, want %s", seconds, got, want[i])
			}
		}
	}
}
