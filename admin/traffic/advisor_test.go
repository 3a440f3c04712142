package traffic

import (
	"fmt"
	"strings"
	"testing"
)

func TestSuggestions(t *testing.T) {
	t.Parallel()
	// Each request is a database, a client and a command.
	for _, c := range []struct{ name, traffic, want string }{
		{"sharded commands", "0 a MGET x y|0 a BLPOP x y 0|0 a RENAME {t}x {t}y|0 a RENAME s:1 s:2", ""},
		{"command", "2 a SMOVE todo:17 done:17 x", "CODIS.COLOCATE ADD done DB 2 PREFIX done: PREFIX todo:"},
		{"interleaved clients", "0 a WATCH arq:job:1|0 b GET x|0 a MULTI|0 a ZADD arq:queue 1 1|0 a EXEC", "CODIS.COLOCATE ADD arq PREFIX arq:"},
		{"cache", "0 a MULTI|0 a MSET :1:a 1 :1:b 2|0 a EXPIRE :1:a 9|0 a EXPIRE :1:b 9|0 a EXEC", ""},
		{"strings without a TTL", "0 a MULTI|0 a MSET k:a 1 k:b 2|0 a EXEC", "CODIS.COLOCATE ADD k PREFIX k:"},
		{"undeclared key", "0 a EVALSHA f 1 dramatiq|0 lua RPUSH dramatiq:default 1", "CODIS.COLOCATE ADD dramatiq PREFIX dramatiq"},
		{"keyless script", "1 a EVAL s 0|1 lua GET x|0 a PING", "CODIS.COLOCATE ADD db1 DB 1"},
		{"script that lists keys", "1 a EVAL s 1 x|1 lua SCAN 0", "CODIS.COLOCATE ADD db1 DB 1"},
		{"script that lists a prefix", "0 a EVAL s 1 x:|0 lua KEYS x:*", "CODIS.COLOCATE ADD x PREFIX x:"},
		{"script that lists its tag", "0 a EVAL s 1 {x}|0 lua SCAN 0 COUNT 9 MATCH {x}*", ""},
		{"script that changes TTLs", "0 a EVAL redis.call('expire',KEYS[1],redis.call('ttl',KEYS[2])) 2 x y|0 lua TTL y|0 lua EXPIRE x 1", ""},
		{"value in KEYS", "0 a EVAL redis.call('set',KEYS[1],KEYS[2]) 2 x 17|0 lua SET x 17", ""},
		{"search", "0 a ft.search i x|1 a FT.SUGGET s x|2 a JSON.GET x", "CODIS.COLOCATE ADD db0 DB 0"},
	} {
		var capture, out strings.Builder
		for request := range strings.SplitSeq(c.traffic, "|") {
			f := strings.Fields(request)
			fmt.Fprintf(&capture, "1.0 [%s %s] \"%s\"\n", f[0], f[1], strings.Join(f[2:], `" "`))
		}
		r, err := Check(strings.NewReader(capture.String()))
		if err == nil {
			err = r.Print(&out)
		}
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(r.Suggested, "|"); got != c.want || !strings.Contains(out.String(), c.want) {
			t.Errorf("%s: got %q, want %q in:\n%s", c.name, got, c.want, &out)
		}
	}
}
