package model

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"slices"
	"strconv"
	"strings"
	"time"

	"codis/router/resp"
)

type command struct {
	minArgs int
	flags   int
	run     func(s *Server, c *client, args []string) []byte
}

const (
	write = 1 << iota
	// replicates marks a command that is no write, but that CLIENT PAUSE WRITE delays.
	replicates
	// immediate marks a command that MULTI does not queue.
	immediate
	whileLoading
)

// commands holds the commands that the model knows. An entry without a function is a command that Redis 7.0 does not have either.
var commands map[string]command

func init() {
	commands = map[string]command{
		"acl": {1, whileLoading, (*Server).acl}, "auth": {1, whileLoading, (*Server).auth}, "client": {1, whileLoading, (*Server).client},
		"config": {1, whileLoading, (*Server).configure}, "info": {0, whileLoading, (*Server).info}, "select": {1, whileLoading, (*Server).selectDB},
		"time": {0, whileLoading, (*Server).time}, "ping": {0, 0, constant([]byte("+PONG\r\n"))}, "function": {1, 0, function},
		"module": {1, 0, constant(none)}, "slowlog": {1, whileLoading, constant(none)}, "latency": {1, whileLoading, constant(none)},
		"pubsub":  {2, whileLoading, numSub},
		"publish": {2, replicates | whileLoading, (*Server).publish}, "eval": {2, replicates, (*Server).eval},

		"multi": {0, immediate | whileLoading, multi}, "exec": {0, immediate | whileLoading, (*Server).exec}, "discard": {0, immediate | whileLoading, discard},
		"watch": {1, immediate | whileLoading, watch}, "unwatch": {0, whileLoading, unwatch},

		"replicaof": {2, 0, (*Server).replicaOf}, "replconf": {0, whileLoading, (*Server).replConf}, "psync": {2, 0, (*Server).psync},
		"wait": {2, 0, (*Server).wait}, "bgrewriteaof": {0, 0, (*Server).bgRewrite},
		"shutdown": {0, whileLoading, func(s *Server, _ *client, _ []string) []byte { s.on.Exit(); return ok }},

		"set": {2, write, (*Server).setKey}, "mset": {2, write, (*Server).mset}, "restore": {3, write, (*Server).restore},
		"rename": {2, write, (*Server).rename},
		"del":    {1, write, remove("DEL")}, "unlink": {1, write, remove("UNLINK")}, "persist": {1, write, constant(integer(0))},
		"mget": {1, 0, (*Server).mget}, "exists": {1, 0, (*Server).exists}, "scan": {1, 0, (*Server).scan}, "dbsize": {0, 0, (*Server).dbSize},
		"get":      {1, 0, read(0, null, func(v string, _ []string) []byte { return bulk(v) })},
		"getrange": {3, 0, read(0, bulk(""), getRange)},
		"dump":     {1, 0, read(0, null, func(v string, _ []string) []byte { return bulk(string(dump(v))) })},
		"type":     {1, 0, read(0, []byte("+none\r\n"), func(string, []string) []byte { return []byte("+string\r\n") })},
		"pttl":     {1, 0, expiry}, "pexpiretime": {1, 0, expiry},
		"memory": {2, 0, read(1, null, func(v string, args []string) []byte { return integer(keyOverhead + len(v) + len(args[1])) })},

		"sadd": {2, write, changeSet("SADD", withMember)}, "srem": {2, write, changeSet("SREM", withoutMember)},
		"sismember": {2, 0, (*Server).isMember}, "sscan": {2, 0, (*Server).scanSet},
		"hkeys": {1, 0, constant(none)}, // the model has no hashes

		"hpexpiretime": {}, "waitaof": {},
	}
}

// keyOverhead is the memory that a key uses besides its name and value.
const keyOverhead = 56

func constant(reply []byte) func(*Server, *client, []string) []byte {
	return func(*Server, *client, []string) []byte { return reply }
}

// read returns a command that reads the key at an index of its arguments.
func read(index int, missing []byte, reply func(value string, args []string) []byte) func(*Server, *client, []string) []byte {
	return func(s *Server, c *client, args []string) []byte {
		if value, exists := s.data[key{c.db, args[index]}]; exists {
			return reply(value, args)
		}
		return missing
	}
}

var expiry = read(0, integer(-2), func(string, []string) []byte { return integer(-1) })

func getRange(value string, args []string) []byte {
	end := len(value)
	if last := number(args[2]); last >= 0 {
		end = min(end, last+1)
	}
	return bulk(value[min(number(args[1]), end):end])
}

func (s *Server) setKey(c *client, args []string) []byte {
	k := key{c.db, args[0]}
	_, exists := s.data[k]
	for _, option := range args[2:] {
		if option = strings.ToUpper(option); option != "XX" && option != "NX" {
			return s.unknown("SET", args)
		} else if exists != (option == "XX") {
			return null
		}
	}
	s.set(k, &args[1])
	s.wrote(c, "SET", args...)
	return ok
}

func (s *Server) mset(c *client, args []string) []byte {
	for i := 0; i+1 < len(args); i += 2 {
		s.set(key{c.db, args[i]}, &args[i+1])
	}
	s.wrote(c, "MSET", args...)
	return ok
}

func (s *Server) restore(c *client, args []string) []byte {
	k := key{c.db, args[0]}
	if _, exists := s.data[k]; exists && !slices.Contains(args[3:], "REPLACE") {
		return errorf("BUSYKEY Target key name already exists.")
	}
	value, _ := cutString([]byte(args[2])[min(1, len(args[2])):])
	if string(dump(value)) != args[2] {
		return errorf("ERR DUMP payload version or checksum are wrong")
	}
	s.set(k, &value)
	s.wrote(c, "RESTORE", args...)
	return ok
}

func (s *Server) rename(c *client, args []string) []byte {
	value, exists := s.data[key{c.db, args[0]}]
	if !exists {
		return errorf("ERR no such key")
	}
	s.set(key{c.db, args[0]}, nil)
	s.set(key{c.db, args[1]}, &value)
	s.wrote(c, "RENAME", args...)
	return ok
}

func remove(name string) func(*Server, *client, []string) []byte {
	return func(s *Server, c *client, args []string) []byte {
		before := len(s.data)
		for _, arg := range args {
			if _, exists := s.data[key{c.db, arg}]; exists {
				s.set(key{c.db, arg}, nil)
			}
		}
		if len(s.data) < before {
			s.wrote(c, name, args...)
		}
		return integer(before - len(s.data))
	}
}

func (s *Server) mget(c *client, args []string) []byte {
	reply := resp.AppendArray(nil, len(args))
	for _, name := range args {
		reply = append(reply, s.call(c, []string{"GET", name})...)
	}
	return reply
}

func (s *Server) exists(c *client, args []string) []byte {
	return integer(len(slices.DeleteFunc(args, func(name string) bool { _, exists := s.data[key{c.db, name}]; return !exists })))
}

func (s *Server) dbSize(c *client, _ []string) []byte { return integer(s.keyCounts()[c.db]) }

func (s *Server) keyCounts() map[int]int {
	counts := map[int]int{}
	for k := range s.data {
		counts[k.db]++
	}
	return counts
}

// scan returns keys in the order of their hashes, and the cursor is the next hash.
func (s *Server) scan(c *client, args []string) []byte {
	count := 10
	if len(args) == 3 && strings.EqualFold(args[1], "COUNT") {
		count = number(args[2])
	} else if len(args) > 1 {
		return s.unknown("SCAN", args)
	}
	hash := func(name string) int { return int(crc32.ChecksumIEEE([]byte(name))) + 1 }
	var names []string
	for k := range s.data {
		if k.db == c.db && hash(k.name) >= number(args[0]) {
			names = append(names, k.name)
		}
	}
	next := 0
	if len(names) > count {
		slices.SortFunc(names, func(a, b string) int { return cmp.Compare(hash(a), hash(b)) })
		names, next = names[:count], hash(names[count])
	}
	return slices.Concat(resp.AppendArray(nil, 2), bulk(strconv.Itoa(next)), list(names...))
}

func (s *Server) selectDB(c *client, args []string) []byte {
	if number(args[0]) >= number(s.config["databases"]) {
		return errorf("ERR DB index is out of range")
	}
	c.db = number(args[0])
	return ok
}

func (s *Server) time(*client, []string) []byte {
	now := s.now()
	return list(fmt.Sprint(now.Unix()), fmt.Sprint(now.Nanosecond()/1000))
}

func (s *Server) publish(c *client, args []string) []byte {
	s.wrote(c, "PUBLISH", args...)
	return integer(0)
}

func numSub(_ *Server, _ *client, args []string) []byte {
	return slices.Concat(resp.AppendArray(nil, 2), bulk(args[1]), integer(0))
}

func function(s *Server, _ *client, args []string) []byte {
	switch strings.ToUpper(args[0]) {
	case "LIST":
		return none
	case "DUMP":
		return bulk(string(sealed(nil)))
	}
	return s.unknown("FUNCTION", args)
}

func (s *Server) unknown(name string, args []string) []byte {
	s.on.Unknown(append([]string{name}, args...))
	return errorf("ERR the model lacks this form of %s", name)
}

func multi(_ *Server, c *client, _ []string) []byte {
	c.queue = [][]string{}
	return ok
}

func discard(s *Server, c *client, _ []string) []byte {
	if c.queue == nil {
		return errorf("ERR DISCARD without MULTI")
	}
	c.queue, c.failed = nil, false
	return unwatch(s, c, nil)
}

func watch(_ *Server, c *client, args []string) []byte {
	for _, name := range args {
		c.watched = append(c.watched, key{c.db, name})
	}
	return ok
}

func unwatch(_ *Server, c *client, _ []string) []byte {
	c.watched, c.touched = nil, false
	return ok
}

func (s *Server) exec(c *client, _ []string) []byte {
	queue, failed, touched := c.queue, c.failed, c.touched
	discard(s, c, nil)
	writes := slices.ContainsFunc(queue, func(args []string) bool { return commands[strings.ToLower(args[0])].flags&write != 0 })
	switch {
	case queue == nil:
		return errorf("ERR EXEC without MULTI")
	case writes && s.master != "" && !c.isMaster:
		return errorf("EXECABORT Transaction discarded because of: READONLY You can't write against a read only replica.")
	case failed:
		return errorf("EXECABORT Transaction discarded because of previous errors.")
	case touched:
		return []byte("*-1\r\n")
	}
	reply := resp.AppendArray(nil, len(queue))
	for _, args := range queue {
		reply = append(reply, s.call(c, args)...)
	}
	return reply
}

func (s *Server) client(c *client, args []string) []byte {
	switch strings.ToUpper(args[0]) {
	case "ID":
		return integer(c.id)
	case "SETNAME":
		c.name = args[1]
	case "PAUSE":
		d := time.Duration(number(args[1])) * time.Millisecond
		s.pausedUntil = slices.MaxFunc([]time.Time{s.pausedUntil, time.Now().Add(d)}, time.Time.Compare)
		s.after(d, s.changed.Broadcast)
	case "UNPAUSE":
		s.pausedUntil = time.Time{}
		s.changed.Broadcast()
	case "LIST":
		var text strings.Builder
		for _, other := range s.clients {
			fmt.Fprintf(&text, "id=%d addr=%s name=%s age=%d flags=%s db=%d cmd=%s user=%s\n",
				other.id, other.conn.RemoteAddr(), other.name, seconds(other.since), other.flags(), other.db, other.last, other.login())
		}
		return bulk(text.String())
	case "KILL":
		return s.kill(c, args[1:])
	default:
		return s.unknown("CLIENT", args)
	}
	return ok
}

func (c *client) flags() string {
	switch {
	case c.isMaster:
		return "M"
	case c.replica.state != "":
		return "S"
	}
	return "N"
}

// login returns the user's name as CLIENT LIST shows it.
func (c *client) login() string {
	if c.isMaster {
		return "(superuser)"
	}
	return cmp.Or(c.user, "default")
}

func (s *Server) kill(c *client, filters []string) []byte {
	victims := slices.DeleteFunc(slices.Clone(s.clients), func(other *client) bool { return other == c })
	for filter := range slices.Chunk(filters, 2) {
		kinds := map[string]string{"M": "master", "S": "replica", "N": "normal"}
		field := map[string]func(*client) string{
			"ID": func(c *client) string { return strconv.Itoa(c.id) }, "TYPE": func(c *client) string { return kinds[c.flags()] }, "USER": (*client).login,
		}[strings.ToUpper(filter[0])]
		if field == nil || len(filter) != 2 {
			return s.unknown("CLIENT KILL", filters)
		}
		victims = slices.DeleteFunc(victims, func(other *client) bool { return field(other) != filter[1] })
	}
	for _, victim := range victims {
		s.drop(victim)
	}
	return integer(len(victims))
}

func seconds(since time.Time) int { return int(time.Since(since).Seconds()) }
