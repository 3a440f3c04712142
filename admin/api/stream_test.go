package api

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
)

// merge applies a delta, as a client does.
func merge(was, changes any) any {
	found, plain := changes.(map[string]any)
	if !plain {
		return changes
	}
	switch was := was.(type) {
	case map[string]any:
		now := map[string]any{}
		for name, value := range was {
			now[name] = value
		}
		for name, value := range found {
			now[name] = merge(was[name], value)
		}
		return now
	case []any:
		now := append([]any{}, was...)
		for i := range now {
			if value, changed := found[fmt.Sprint(i)]; changed {
				now[i] = merge(was[i], value)
			}
		}
		return now
	}
	return changes
}

// TestDeltasReproduceState checks that a client that applies all deltas ends up with the node's value.
func TestDeltasReproduceState(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	group := func(i int) string {
		servers := make([]string, random.IntN(3))
		for n := range servers {
			servers[n] = fmt.Sprintf(`{"addr":"a:%d","keys":%d,"error":%s,"up":%v}`, n, random.IntN(3), []string{"null", `"x"`}[random.IntN(2)], random.IntN(2) == 0)
		}
		turn := []string{"null", `{"from":"a","at":12345678901234567}`, `{"from":"b","at":2}`}[random.IntN(3)]
		return fmt.Sprintf(`{"id":%d,"turn":%s,"servers":[%s]}`, i, turn, strings.Join(servers, ","))
	}
	var reader, has any
	for range 2000 {
		groups := make([]string, random.IntN(4))
		for i := range groups {
			groups[i] = group(i)
		}
		now := parse([]byte("[" + strings.Join(groups, ",") + "]"))
		changes, then, changed, whole := changesOf(has, now)
		if whole {
			t.Fatalf("no form for %v after %v", now, has)
		}
		if has = then; changed {
			text, err := json.Marshal(changes)
			if err != nil {
				t.Fatal(err)
			}
			reader = merge(reader, parse(text))
		}
		if !reflect.DeepEqual(reader, now) || !reflect.DeepEqual(has, now) {
			t.Fatalf("the reader has %v, the node %v, and thinks that the reader has %v", reader, now, has)
		}
	}
}

// TestIdleClusterSendsNothing checks that volatile fields are sent only when they exceed their tolerance.
func TestIdleClusterSendsNothing(t *testing.T) {
	ops := newFakeOps()
	groups := func(age, keys int) string {
		return `[` + strings.Repeat(`{"id":1,"servers":[{"addr":"10.0.0.1:6379","age_ms":1,"keys":5}]},`, 99) + fmt.Sprintf(`{"id":100,"servers":[{"addr":"10.0.0.2:6379","age_ms":%d,"keys":%d}]}]`, age, keys)
	}
	ops.set("CODIS.GROUPS", groups(0, 5))
	s, _ := newServer(t, ops, "")
	l := newListener(t, s, "/events?changes=true")
	if got := l.mustNext(t, "groups"); got != groups(0, 5) {
		t.Errorf("first: %s", got)
	}
	w := &watcher{has: map[string]any{}}
	for _, tt := range []struct {
		data, want string
	}{
		{groups(0, 5), "event: groups\ndata: " + groups(0, 5)},
		{groups(900, 5), ""},
		{groups(1900, 5), ""},
		{groups(2100, 5), `event: groups-changes` + "\n" + `data: {"99":{"servers":{"0":{"age_ms":2100}}}}`},
		{groups(2200, 6), `event: groups-changes` + "\n" + `data: {"99":{"servers":{"0":{"age_ms":2200,"keys":6}}}}`}, // age_ms is sent along with another change
		{groups(2300, 6), ""},
		{`{}`, "event: groups\ndata: {}"},
		{`{"a":1}`, `event: groups-changes` + "\n" + `data: {"a":1}`},
		{`{"b":1}`, "event: groups\n" + `data: {"b":1}`},
		{`{"b":1,"at":10000,"memory_bytes":100000000}`, "event: groups-changes\n" + `data: {"at":10000,"memory_bytes":100000000}`},
		{`{"b":1,"at":12000,"memory_bytes":104000000}`, ""},
		{`{"b":1,"at":14000,"memory_bytes":104000000}`, "event: groups-changes\n" + `data: {"at":14000,"memory_bytes":104000000}`},
		{`{"b":1,"at":15000,"memory_bytes":94000000}`, "event: groups-changes\n" + `data: {"at":15000,"memory_bytes":94000000}`},
		{`{"offset":100,"lag_bytes":0}`, "event: groups\n" + `data: {"offset":100,"lag_bytes":0}`},
		{`{"offset":114,"lag_bytes":14}`, ""},
		{`{"offset":114,"lag_bytes":null}`, "event: groups-changes\n" + `data: {"lag_bytes":null,"offset":114}`},
	} {
		e := event{name: "groups", data: []byte(tt.data), tree: func() any { return parse([]byte(tt.data)) }}
		got := strings.TrimSpace(strings.TrimPrefix(string(w.append(nil, e)), "id: 0\n"))
		if got != tt.want {
			t.Errorf("got %.200q, want %.200q", got, tt.want)
		}
	}
	ops.set("CODIS.GROUPS", groups(0, 7))
	if got := l.mustNext(t, "groups-changes"); got != `{"99":{"servers":{"0":{"keys":7}}}}` {
		t.Errorf("the stream has %s", got)
	}
}
