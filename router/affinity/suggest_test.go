package affinity

import (
	"bytes"
	"math/rand/v2"
	"strings"
	"testing"

	"codis/raftstore/topology"
)

const uuid = "9f1c2b7e-55aa-4c0d-8e21-0a1b2c3d4e5f"

// transaction returns the observation for a semicolon-separated list of commands.
func transaction(db int, text string) Use {
	var t Transaction
	for line := range strings.SplitSeq(text, ";") {
		t.Add(Parse(nil, db, bytes.Fields([]byte(line))))
	}
	return t.Use()
}

func TestSuggest(t *testing.T) {
	type rules = []topology.Rule
	for _, c := range []struct {
		name, traffic, want string
		db                  int
		rules               rules
	}{
		{name: "BullMQ", traffic: "EVAL s 3 bull:mail:wait bull:mail:id bull:mail:17", want: "ADD bull-mail PREFIX bull:mail:"},
		{name: "many queues", traffic: "RENAME b:a:x b:a:y|RENAME b:b:x b:b:y|RENAME b:c:x b:c:y|RENAME b:d:x b:d:y", want: "ADD b PREFIX b:"},
		{name: "RQ", traffic: "RPOPLPUSH rq:queue:a rq:queue:a:intermediate|SADD rq:queues q;HSET rq:job:" + uuid + " f v", want: "ADD rq PREFIX rq:"},
		{name: "Celery", traffic: "LPOP celery;LPOP celery\x06\x163|ZADD unacked_index 1 a;HSET unacked a b", want: "ADD db0 DB 0"},
		{name: "Celery with a prefix", traffic: "LPOP app:celery;LPOP app:celery\x06\x163", want: "ADD app PREFIX app:"},
		{name: "no namespace", traffic: "RENAME jobs jobs2|ZADD unacked_index 1 a;HSET unacked a b", want: "ADD jobs PREFIX jobs PREFIX unacked"},
		{name: "Sidekiq", traffic: "SADD processes x;HSET web-a.local:812:3fa9c01b77de beat 1", want: "ADD db0 DB 0"},
		{name: "not a process", traffic: "SADD cart:all x;HSET cart:812:3fa9c01b77de n 1", want: "ADD cart PREFIX cart:"},
		{name: "Celery replies", db: 1, traffic: "LPOP celery;LPOP unacked|LPOP " + uuid + ".reply;LPOP " + uuid + ".reply\x06\x163", want: "ADD db1 DB 1"},
		{name: "Laravel", traffic: "EVAL s 2 laravel-database-queues:default laravel-database-queues:default:notify",
			want: "ADD laravel-database-queues PREFIX laravel-database-queues:default"},
		{name: "Django", traffic: "MSET :1:a 1 :1:b 2;EXPIRE :1:a 9;EXPIRE :1:b 9", want: "CODIS.CONFIG SET transactions split"},
		{name: "transfer", db: 2, traffic: "SET account:7:sum 1;SET log:alice 2", want: "ADD account DB 2 PREFIX account: PREFIX log:"},
		{name: "tags", traffic: "RENAME a{user1} b{user2}", want: "ADD user PREFIX user"},
		{name: "SORT", traffic: "SORT ids BY weight_*", want: "ADD ids PREFIX ids PREFIX weight_"},
		{name: "quoting", traffic: "RENAME a$b:1 it's:\xff", want: `ADD a-b PREFIX 'a$b:' PREFIX "it's:"`},
		{name: "two databases", traffic: "COPY a:1 b:1 DB 3", want: "ADD a PREFIX a: PREFIX b:"},
		{name: "no remedy", traffic: "MOVE a:1 3", rules: rules{{Name: "x", DB: new(3)}}},
		{name: "covered", traffic: "RENAME q:a:1 q:a:2", rules: rules{{Name: "q", Prefixes: []string{"q:"}}}},
		{name: "overlap", traffic: "RENAME q:a q:b", rules: rules{{Name: "q", Prefixes: []string{"q:a", "z"}}}, want: "ADD q PREFIX q: PREFIX z REPLACE"},
		{name: "other database", traffic: "RENAME q:a q:b", rules: rules{{Name: "x", DB: new(1), Prefixes: []string{"q"}}}, want: "ADD q DB 0 PREFIX q:"},
		{name: "database overlap", db: 1, traffic: "RENAME 1 2", rules: rules{{Name: "x", DB: new(1), Prefixes: []string{"q"}}}, want: "ADD db1 DB 1 REPLACE"},
		{name: "flow", traffic: "LPOP bull:a:1;LPOP bull:b:1", want: "ADD bull PREFIX bull: REPLACE",
			rules: rules{{Name: "a", Prefixes: []string{"bull:a:"}, Slot: 1}, {Name: "b", Prefixes: []string{"bull:b:"}, Slot: 2}}},
		{name: "ID in braces", traffic: "RENAME bull:mail:wait bull:mail:{3f2a}", rules: rules{{Name: "b", Prefixes: []string{"bull:"}}}, want: "ADD db0 DB 0"},
		{name: "IDs in braces", db: 2, traffic: "RENAME job:{ab} job:{cd}", want: "ADD db2 DB 2"},
		{name: "tags with a prefix", traffic: "RENAME job:{user1} job:{user2}", want: "ADD user PREFIX user"},
		{name: "database and another", traffic: "RENAME 1 2|COPY a:1 b:1 DB 3", want: "ADD db0 DB 0"},
		{name: "prefix and another database", traffic: "RENAME a:1 a:2|MOVE a:1 3", rules: rules{{Name: "x", DB: new(3)}}, want: "ADD a PREFIX a:"},
		{name: "ID and another database", traffic: "RENAME a:1 a:2|MOVE 7 3", want: "ADD a PREFIX a:"},
	} {
		var record Record
		for text := range strings.SplitSeq(c.traffic, "|") {
			record = record.With(transaction(c.db, text))
		}
		var commands []string
		for _, s := range Suggest(&topology.State{Rules: c.rules}, record) {
			commands = append(commands, s.Commands...)
		}
		if got := strings.ReplaceAll(strings.Join(commands, "|"), "CODIS.COLOCATE ", ""); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestReasonNamesOnlyTheScriptsKeys(t *testing.T) {
	script := Use{Kind: topology.AffinityScript, Script: "f", Keys: []Key{{Name: []byte("shop")}, {Name: []byte("shop:x")}}}
	got := Suggest(topology.NewState(), Record{}.With(transaction(0, "RENAME a b")).With(script))
	if want := "script f accesses undeclared keys shop* outside its slot"; len(got) != 1 || got[0].Reason != want {
		t.Errorf("got %v, want %q", got, want)
	}
}

func TestRecordIsBoundedAndComplete(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for _, alphabet := range []string{"ghijklmnop", "xy1:_{}\xff\xc3\xa9"} {
		var record Record
		var uses []Use
		for range 1000 {
			u, db := Use{Kind: topology.AffinityCommand}, random.IntN(topology.MaxDatabases)
			for range 2 {
				name := []byte("k")
				for range random.IntN(12) {
					name = append(name, alphabet[random.IntN(len(alphabet))])
				}
				u.Keys = append(u.Keys, Key{DB: db, Name: name})
			}
			record, uses = record.With(u), append(uses, u)
		}
		total := 0
		for _, a := range record {
			total += len(a.Keys)
		}
		if _, err := (topology.Command{Body: topology.AffinitiesSet{Affinities: record}}).Encode(); err != nil || total > maxOfKind {
			t.Errorf("%d prefixes, %v", total, err)
		}
		for _, u := range uses {
			if !record.Has(u) {
				t.Fatalf("lost %v", u)
			}
		}
	}
}
