package failures_test

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp"
)

// state is one way to use a connection.
type state struct {
	name     string
	protocol resp.Protocol
	db       string
	// fill is the Lua code that adds job i to the key K.
	fill  string
	round func(w *worker)
}

const (
	fillList = "r('lpush', K, 'job' .. i)"
	fillSet  = "r('zadd', K, i, 'job' .. i)"
)

var states = []state{
	{name: "pipeline", round: func(w *worker) { w.wrote(w.do("LLEN $K; PING; RPUSH $K $N")) }},
	{name: "both groups", round: func(w *worker) { w.wrote(w.do("GET $F; MGET $F $K; DBSIZE; RPUSH $K $N")) }},
	{name: "READONLY", round: func(w *worker) {
		if w.isNew {
			w.do("READONLY")
		}
		w.readBeforeWrite()
	}},
	{name: "read-from", round: (*worker).readBeforeWrite},
	{name: "keyless", round: func(w *worker) { w.do("EVAL return(1) 0"); w.do("PUBSUB NUMPAT") }},
	{name: "MULTI", round: func(w *worker) { w.do("MULTI; LLEN $K; RPUSH $K $N"); w.wrote(w.do("EXEC")) }},
	{name: "WATCH", round: func(w *worker) {
		watches := w.do("WATCH $K").Err() == nil
		reply := w.do("MULTI; RPUSH $K $N; EXEC")
		if w.wrote(reply); reply.IsNil() && !watches {
			w.errorf("a failed WATCH has aborted the next transaction")
		}
	}},
	{name: "script", round: func(w *worker) {
		w.wrote(w.do("EVAL return(redis.call('rpush',ARGV[1]:sub(1),ARGV[2])) 1 $K $K $N"))
	}},
	{name: "SELECT and AUTH", db: "3", round: func(w *worker) {
		if w.isNew {
			w.do("AUTH app secret; SELECT 3")
		}
		if user := w.do("ACL WHOAMI"); user.Err() == nil && user.Text() != "app" {
			w.errorf("continues as the user %s", user.Text())
		}
		w.wrote(w.do("RPUSH $K $N"))
	}},
	{name: "WAIT", round: func(w *worker) {
		if w.n == 1 { // a confirmed write to the other group must not count again
			for w.do("INCR $F; WAIT 1 100").Int < 1 {
				continue
			}
		}
		w.wrote(w.do("RPUSH $K $N"))
		w.failed = w.do("WAIT 1 200").Int < 1 || w.failed
	}},
	{name: "SCAN", fill: "r('set', K, i)", round: func(w *worker) {
		found := false
		for cursor := "00"; cursor != "0"; {
			page := w.do("SCAN " + cursor + " MATCH $K COUNT 100")
			if w.failed {
				return
			}
			cursor, found = page.Array[0].Text(), found || len(page.Array[1].Array) > 0
		}
		if !found {
			w.errorf("a complete iteration has missed a key")
		}
	}},
	{name: "BRPOP", fill: fillList, round: take("BRPOP $K 0")},
	{name: "BRPOP on both groups", fill: fillList, round: take("BRPOP $F:empty $K 1")},
	{name: "BLMOVE", fill: fillList, round: take("BLMOVE $K $K:taken RIGHT LEFT 1")},
	{name: "BLMPOP", fill: fillList, round: take("BLMPOP 1 1 $K RIGHT")},
	{name: "BZPOPMIN", protocol: resp.RESP3, fill: fillSet, round: take("BZPOPMIN $K $F:empty 1")},
	{name: "BZMPOP", fill: fillSet, round: take("BZMPOP 0 1 $K MIN")},
	{name: "XREADGROUP", fill: "r('xadd', K, i, 'f', 'job' .. i) if i == 1 then r('xgroup', 'create', K, 'g', 0) end", round: take("XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS $K >")},
	{name: "idle BLPOP", round: func(w *worker) {
		w.send("BLPOP $K 2")
		w.elsewhere("RPUSH $K job")
		w.failed = len(w.receive().Array) != 2
	}},
	{name: "subscribed", protocol: resp.RESP3, round: func(w *worker) {
		if w.isNew {
			w.subscribe("PSUBSCRIBE $K")
		}
		if w.do("PING"); w.elsewhere("EVAL redis.call('publish',KEYS[1],ARGV[1])return(1) 1 $K <$N>") {
			w.awaitPush(fmt.Sprintf("<%d>", w.n))
		}
	}},
	{name: "subscribing", protocol: resp.RESP3, round: func(w *worker) {
		if w.isNew {
			w.do("AUTH app secret")
		}
		if w.subscribe("SUBSCRIBE $K:$N"); w.elsewhere("PUBLISH $K:$N <$N>") {
			w.awaitPush(fmt.Sprintf("<%d>", w.n))
		}
		w.do("UNSUBSCRIBE $K:$N")
	}},
	{name: "tracking", protocol: resp.RESP3, round: track("")},
	{name: "tracking BCAST", protocol: resp.RESP3, round: track("BCAST PREFIX $K")},
}

// readBeforeWrite pipelines reads that a replica may serve, and a write that they must not see.
func (w *worker) readBeforeWrite() {
	w.send("LINDEX $K -1; MGET $F $K; EVAL_RO return(redis.call('lindex',KEYS[1],-1)) 1 $K; LINDEX $K -1; RPUSH $K $N")
	for range 4 {
		if reply := w.receive(); reply.Err() != nil && w.c.failure.keepsReads {
			w.errorf("a read has failed although its master is healthy: %v", reply.Err())
		} else if reply.Text() == strconv.Itoa(w.n) {
			w.errorf("a read has seen a later write")
		}
	}
	reply := w.receive()
	w.note(reply.Err())
	w.wrote(reply)
}

var jobName = regexp.MustCompile(`job(\d+)`)

func take(command string) func(*worker) {
	return func(w *worker) {
		job := jobName.FindStringSubmatch(nodetest.Flat(w.do(command)))
		if w.failed = job == nil; job != nil {
			w.jobs[must(strconv.Atoi(job[1]))] = true
		}
	}
}

func track(options string) func(*worker) {
	return func(w *worker) {
		if w.isNew {
			w.do("CLIENT TRACKING ON " + options)
		}
		if w.do("GET $K"); !w.failed && w.elsewhere("INCR $K") {
			w.pushes = nil
			w.awaitPush("invalidate")
		}
	}
}

// subscribe permits only the error that Redis itself sends to a new connection before closing it.
func (w *worker) subscribe(command string) {
	if err := w.do(command).Err(); err != nil && !(w.isNew && strings.Contains(err.Error(), "max number of clients")) {
		w.errorf("%s: %v", command, err)
	}
}
