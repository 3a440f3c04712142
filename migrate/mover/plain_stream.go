package mover

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/router/resp"
)

// streamFields are the fields of XINFO STREAM FULL that buildStream reproduces, or that are only statistics.
var streamFields = []string{"length", "radix-tree-keys", "radix-tree-nodes", "last-generated-id", "max-deleted-entry-id", "entries-added",
	"recorded-first-entry-id", "entries", "groups", "iids-added", "iids-duplicates",
	"name", "last-delivered-id", "entries-read", "lag", "pel-count", "pending", "consumers"}

// streamDefaults holds the nonzero defaults of the XINFO STREAM fields that are not in streamFields.
var streamDefaults = map[string]int64{"idmp-duration": 100, "idmp-maxsize": 100}

// checkStream fails if a stream or a group has state that buildStream would drop.
func (f Format) checkStream(fields map[string]resp.Reply) error {
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		if v := fields[name]; !slices.Contains(streamFields, name) && (v.Int != streamDefaults[name] || len(v.Str)+len(v.Array) > 0) {
			return f.needsDump("its stream state (" + name + " in XINFO STREAM FULL)")
		}
	}
	return nil
}

// buildStream turns the reply to XINFO STREAM FULL into commands. XCLAIM needs an existing entry, so a pending entry that was
// deleted gets a temporary placeholder.
func (f Format) buildStream(it *item, info map[string]resp.Reply) error {
	if err := f.checkStream(info); err != nil {
		return err
	}
	key, entries := string(pipeline.Text(it.name)), map[string][]resp.Reply{} // a nil entry is a placeholder for a deleted but pending ID
	var groups item
	for _, g := range info["groups"].Array {
		if err := f.buildGroup(&groups, key, redis.Fields(g), entries); err != nil {
			return err
		}
	}
	for _, e := range info["entries"].Array {
		if len(e.Array) != 2 {
			return f.needsDump("the format of its entries")
		}
		entries[e.Array[0].Text()] = e.Array[1].Array
	}
	ids := slices.SortedFunc(maps.Keys(entries), compareIDs)
	if len(ids) == 0 { // creates an empty stream
		it.add("XGROUP", "CREATE", key, "codis", "0", "MKSTREAM")
		it.add("XGROUP", "DESTROY", key, "codis")
	}
	for _, id := range ids {
		add := []string{"XADD", key, id}
		for _, arg := range entries[id] {
			add = append(add, arg.Text())
		}
		if entries[id] == nil {
			add = append(add, "", "")
		}
		it.add(add...)
	}
	it.value, it.commands = append(it.value, groups.value...), it.commands+groups.commands
	// Leading placeholders are trimmed: XDEL would set max-deleted-entry-id, which XSETID cannot reset.
	for len(ids) > 0 && entries[ids[0]] == nil {
		ids = ids[1:]
	}
	it.add("XTRIM", key, "MAXLEN", strconv.Itoa(len(ids)))
	for _, id := range ids {
		if entries[id] == nil {
			it.add("XDEL", key, id)
		}
	}
	set := []string{"XSETID", key, info["last-generated-id"].Text()}
	if added, ok := info["entries-added"]; ok && f.noCounters == "" {
		set = append(set, "ENTRIESADDED", added.Text(), "MAXDELETEDID", info["max-deleted-entry-id"].Text())
	}
	it.add(set...)
	return nil
}

// buildGroup appends the commands for a consumer group, and adds its pending IDs to entries as placeholders.
func (f Format) buildGroup(it *item, key string, group map[string]resp.Reply, entries map[string][]resp.Reply) error {
	name := group["name"].Text()
	create := []string{"XGROUP", "CREATE", key, name, group["last-delivered-id"].Text()}
	if read, ok := group["entries-read"]; ok && read.Kind == resp.KindInteger && f.noCounters == "" {
		create = append(create, "ENTRIESREAD", read.Text())
	}
	it.add(create...)
	for _, consumer := range group["consumers"].Array {
		it.add("XGROUP", "CREATECONSUMER", key, name, redis.Fields(consumer)["name"].Text())
	}
	for _, p := range group["pending"].Array {
		if len(p.Array) != 4 {
			return f.needsDump("the format of its pending entries")
		}
		id, consumer, delivered, count := p.Array[0].Text(), p.Array[1].Text(), p.Array[2].Text(), p.Array[3].Text()
		it.add("XCLAIM", key, name, consumer, "0", id, "TIME", delivered, "RETRYCOUNT", count, "FORCE", "JUSTID")
		entries[id] = nil
	}
	return f.checkStream(group)
}

// compareIDs orders stream IDs numerically.
func compareIDs(a, b string) int {
	msA, _, _ := strings.Cut(a, "-")
	msB, _, _ := strings.Cut(b, "-")
	return cmp.Or(len(msA)-len(msB), strings.Compare(msA, msB), len(a)-len(b), strings.Compare(a, b))
}
