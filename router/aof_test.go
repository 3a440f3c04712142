package router

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"codis/router/command"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// docField returns a value of a map in the reply to COMMAND DOCS.
func docField(doc resp.Reply, name string) resp.Reply {
	for pair := range slices.Chunk(doc.Array, 2) {
		if pair[0].Text() == name {
			return pair[1]
		}
	}
	return resp.Reply{}
}

// appendDocumented appends a random instance of documented arguments.
func appendDocumented(args []string, docs []resp.Reply, random *rand.Rand, key, dump string) []string {
	pick := func(choices ...string) string { return choices[random.IntN(len(choices))] }
	for _, doc := range docs {
		if slices.Contains(docField(doc, "flags").Strings(), "optional") && random.IntN(3) > 0 {
			continue
		}
		if token := docField(doc, "token").Text(); token != "" {
			args = append(args, token)
		}
		switch kind, name, nested := docField(doc, "type").Text(), docField(doc, "name").Text(), docField(doc, "arguments").Array; {
		case kind == "oneof":
			args = appendDocumented(args, nested[random.IntN(len(nested)):][:1], random, key, dump)
		case kind == "block", kind == "pure-token":
			args = appendDocumented(args, nested, random, key, dump)
		case kind == "key":
			args = append(args, key+pick("", "", "2"))
		case name == "timeout":
			args = append(args, "0.001")
		case name == "serialized-value":
			args = append(args, dump)
		case name == "operation":
			args = append(args, pick("AND", "OR", "XOR", "NOT"))
		case name == "encoding":
			args = append(args, "u8")
		case strings.Contains(args[0], "bylex"):
			args = append(args, "[1")
		case name == "vector": // its documentation omits the dimension
			args = append(args, "2", "1", "2")
		default:
			args = append(args, pick("1", "1", "1", "1", "20"))
		}
	}
	return args
}

func TestServerRestartsAfterEveryWriteCommand(t *testing.T) {
	resptest.EveryServer(t)
	resptest.Long(t)
	t.Parallel()
	resptest.Needs(t, 7, 0)
	server := resptest.StartRedis(t, "--appendonly", "yes", "--appendfsync", "no", "--auto-aof-rewrite-percentage", "0")
	r, random := newRouter(t, Config{}, newState(t, server.Addr)), rand.New(rand.NewPCG(6, 3))
	w, known, docs := dialWire(t, r), r.Commands(t.Context()), map[string]resp.Reply{}
	for pair := range slices.Chunk(resptest.Do(t, server.Client(t), "COMMAND", "DOCS").Array, 2) {
		docs[pair[0].Text()] = pair[1]
		for sub := range slices.Chunk(docField(pair[1], "subcommands").Array, 2) {
			docs[sub[0].Text()] = sub[1]
		}
	}
	w.do("SET", "dump", "1")
	dump := server.Do(t, "DUMP", "dump")
	fills := map[string]string{"string": "SET K 1", "generic": "RPUSH K 1", "list": "RPUSH K 1 20", "set": "SADD K 1", "hash": "HSET K 1 1", "sorted-set": "ZADD K 1 1",
		"geo": "GEOADD K 1 1 1", "stream": "XADD K 1 1 1\r\nXGROUP CREATE K 1 0\r\nXREADGROUP GROUP 1 1 STREAMS K >", "module": "VADD K VALUES 2 1 2 first\r\nVADD K VALUES 2 2 1 CAS CAS"}
	for _, name := range slices.Sorted(maps.Keys(docs)) {
		head := strings.Split(name, "|")
		if c := known.Find([][]byte{[]byte(head[0]), []byte(head[len(head)-1])}); c == nil || !c.Supported() || !c.HasKeys() || !c.Flags.Has(command.FlagWrite) {
			continue
		}
		arguments, accepted, last := docField(docs[name], "arguments").Array, false, ""
		for range 5 + 3*len(arguments)*len(arguments) {
			w.do("DEL", name, name+"2")
			for line := range strings.Lines(fills[docField(docs[name], "group").Text()]) {
				w.do(strings.Fields(strings.Replace(line, " K", " "+name, 1))...)
			}
			last = w.do(appendDocumented(slices.Clip(head), arguments, random, name, dump)...)
			accepted = accepted || last[0] != '-'
		}
		if !accepted {
			t.Errorf("no form of %s was accepted: %q", name, last)
		}
	}
	w.wantPart("OK", "SET end reached")
	server.Kill()
	server.Restart(t)
	server.Want(t, "reached", "GET", "end")
}
