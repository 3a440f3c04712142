package router

import (
	"bytes"
	"context"
	"slices"
	"strconv"
	"time"

	"codis/raftstore/topology"
	"codis/router/command"
	"codis/router/internal/masterinfo"
	"codis/router/internal/routing"
	"codis/router/resp"
)

// maxDatabases bounds how many databases SELECT takes. The table says how many the servers have.
const maxDatabases = topology.MaxDatabases

const (
	okText      = "+OK\r\n"
	pongText    = "+PONG\r\n"
	resetText   = "+RESET\r\n"
	syntaxText  = "-ERR syntax error\r\n"
	dbRangeText = "-ERR DB index is out of range\r\n"
	notIntText  = "-ERR value is not an integer or out of range\r\n"
	badSlotText = "-ERR invalid slot number, must be between 0 and 1023\r\n"
)

// local handles the commands that the proxy serves itself. Those that need other loops or servers use inBackground.
func (s *session) local(cmd *command.Command, args [][]byte) (taken bool) {
	switch cmd.Local {
	case command.LocalSlotsInfo, command.LocalSlotsScan: // they walk the keys of masters
		if free, answered := s.awaitPromotion(cmd); !free {
			return answered
		}
	}
	switch cmd.Local {
	case command.LocalPing:
		switch {
		case s.l.r.draining.Load():
			s.answer(cmd, []byte(drainingText))
		case len(args) <= 2 && s.subs.active() && s.protocol != resp.RESP3:
			b := resp.AppendBulkString(resp.AppendArray(nil, 2), "pong")
			s.answer(cmd, resp.AppendBulk(b, bytes.Join(args[1:], nil)))
		case len(args) == 1:
			s.answer(cmd, []byte(pongText))
		case len(args) == 2:
			s.answer(cmd, resp.AppendBulk(nil, args[1]))
		default: // the arity in the table has no upper bound
			s.answer(cmd, cmd.AppendArityError(nil))
		}
	case command.LocalEcho:
		s.answer(cmd, resp.AppendBulk(nil, args[1]))
	case command.LocalSubscribe:
		return s.l.pubsub.subscribe(s, cmd, args)
	case command.LocalUnsubscribe:
		if !s.enterExclusive() || !s.l.pubsub.flushMessages(s) {
			return false
		}
		s.l.pubsub.unsubscribe(s, cmd, args)
	case command.LocalPubSubChannels, command.LocalPubSubNumSub, command.LocalPubSubNumPat, command.LocalPubSubShardChannels, command.LocalPubSubShardNumSub:
		s.l.pubsub.introspect(s, cmd, args)
	case command.LocalKeys:
		s.allKeys(cmd, args)
	case command.LocalRandomKey:
		s.randomKey(cmd)
	case command.LocalKillScript:
		s.l.scripts.kill(s, cmd, args)
	case command.LocalEmptyArray:
		s.answer(cmd, []byte("*0\r\n"))
	case command.LocalEmptyMap:
		s.answerAs(cmd, resp.AppendMap(nil, 0))
	case command.LocalWhoAmI:
		s.answer(cmd, resp.AppendBulkString(nil, s.login.name()))
	case command.LocalCategories:
		s.listCategories(cmd, args)
	case command.LocalUsers:
		s.manageUsers(cmd, args)
	case command.LocalMulti:
		s.txn.multi(s, cmd)
	case command.LocalDiscard:
		s.txn.discard(s, cmd)
	case command.LocalUnwatch:
		s.txn.unwatch()
		s.answer(cmd, []byte(okText))
	case command.LocalSelect:
		s.answer(cmd, s.selectDB(args[1]))
	case command.LocalAuth:
		s.login.auth(s, cmd, args)
	case command.LocalHello:
		return s.hello(cmd, args)
	case command.LocalQuit:
		s.answer(cmd, []byte(okText))
		s.close()
	case command.LocalReset:
		s.reset()
		s.answer(cmd, []byte(resetText))
	case command.LocalTime:
		now := time.Now()
		b := resp.AppendArray(nil, 2)
		b = resp.AppendBulkString(b, strconv.FormatInt(now.Unix(), 10))
		s.answer(cmd, resp.AppendBulkString(b, strconv.Itoa(now.Nanosecond()/1000)))
	case command.LocalReadonly:
		s.readFrom = routing.ReadReplica
		if s.l.table.ReadFrom == routing.ReadNearest {
			s.readFrom = routing.ReadNearest
		}
		s.answer(cmd, []byte(okText))
	case command.LocalReadwrite:
		s.readFrom = routing.ReadMaster
		s.answer(cmd, []byte(okText))
	case command.LocalCommand:
		s.answerAs(cmd, command.AppendCommandReply(nil, args))
	case command.LocalHelp:
		s.answer(cmd, command.AppendHelp(nil, cmd))
	case command.LocalRole:
		b := resp.AppendArray(nil, 3)
		b = resp.AppendBulkString(b, "master")
		b = resp.AppendInt(b, 0)
		s.answer(cmd, resp.AppendArray(b, 0))
	case command.LocalInfo:
		s.info(cmd, args)
	case command.LocalConfigGet:
		s.configGet(cmd, args[2:])
	case command.LocalConfigSet:
		s.configSet(cmd, args)
	case command.LocalSlotsHashKey:
		b := resp.AppendArray(nil, len(args)-1)
		for _, key := range args[1:] {
			b = resp.AppendInt(b, int64(topology.SlotOf(key)))
		}
		s.answer(cmd, b)
	case command.LocalSlotsInfo:
		s.slotsInfo(cmd, args)
	case command.LocalSlotsScan:
		s.slotsScan(cmd, args)
	case command.LocalSlotsMapping:
		s.slotsMapping(cmd, args)
	case command.LocalClientTracking:
		return s.l.tracker.configure(s, cmd, args)
	case command.LocalSlowLogGet, command.LocalSlowLogLen, command.LocalSlowLogReset:
		s.slowLogCommand(cmd, args)
	default:
		s.client(cmd, args)
	}
	return true
}

func (s *session) selectDB(arg []byte) []byte {
	db, refusal := s.parseDB(arg)
	if refusal != "" {
		return []byte(refusal)
	}
	s.db = db
	return []byte(okText)
}

func (s *session) parseDB(arg []byte) (db int, refusal string) {
	db, err := strconv.Atoi(string(arg))
	switch {
	case err != nil || strconv.Itoa(db) != string(arg): // Redis accepts neither "+1" nor "01"
		return 0, notIntText
	case db < 0 || db >= s.l.table.Databases:
		return 0, dbRangeText
	}
	return db, ""
}

// configGet handles CONFIG GET pattern [pattern ...] with those of Redis's
// parameters that mean something here; clients and tools ask for them.
func (s *session) configGet(cmd *command.Command, patterns [][]byte) {
	r, protocol, patterns := s.l.r, s.protocol, cloneArgs(patterns)
	s.inBackground(cmd, func(ctx context.Context) []byte {
		found := matchParameters(r.parameters(), patterns)
		if len(matchParameters(masterinfo.Totals{}.Parameters(), patterns)) > 0 {
			found = append(found, matchParameters(r.samples.Query(ctx, r.table.Load()).Parameters(), patterns)...)
		}
		b := resp.AppendMap(nil, len(found))
		for _, p := range found {
			b = resp.AppendBulkString(resp.AppendBulkString(b, p[0]), p[1])
		}
		return protocol.AppendAs(nil, b)
	})
}

func matchParameters(parameters [][2]string, patterns [][]byte) [][2]string {
	return slices.DeleteFunc(parameters, func(p [2]string) bool {
		return !slices.ContainsFunc(patterns, func(pattern []byte) bool { return command.Glob(command.OptionName(pattern), p[0]) })
	})
}

// parameters returns the names and values that describe the node.
func (r *Router) parameters() [][2]string {
	limits := &r.table.Load().Limits
	output := strconv.FormatInt(limits.OutputBuffer, 10)
	return [][2]string{
		{"bind", r.cfg.Addr},
		{"client-output-buffer-limit", "normal " + output + " 0 0"},
		{"client-query-buffer-limit", strconv.FormatInt(limits.QueryBuffer, 10)},
		{"cluster-enabled", "no"},
		{"databases", strconv.Itoa(r.table.Load().Databases)},
		{"maxclients", strconv.Itoa(r.maxClients())},
		{routing.EventsParameter, limits.Events},
		{"port", r.port()},
		{"proto-max-bulk-len", strconv.Itoa(limits.MaxBulk)},
		{"save", ""},
		{"slowlog-log-slower-than", slowLogParameter(limits.SlowerThan)},
		{"slowlog-max-len", strconv.Itoa(limits.SlowLogLen)},
		{"tcp-keepalive", strconv.Itoa(int(limits.KeepAlive.Seconds()))},
		{"timeout", strconv.Itoa(int(limits.IdleTimeout.Seconds()))},
		{"unixsocket", r.cfg.Unix},
	}
}

const (
	configSetText = "-ERR CONFIG SET is not supported by this proxy, except for notify-keyspace-events: " +
		"use CODIS.CONFIG SET for cluster settings, or run CONFIG SET directly on a server\r\n"
)

// configSet handles CONFIG SET notify-keyspace-events, which some libraries send when they start. It is a
// setting of the cluster, see pubsub.configureEvents.
func (s *session) configSet(cmd *command.Command, args [][]byte) {
	r := s.l.r
	switch {
	case len(args) != 4 || !command.OptionIs(args[2], routing.EventsParameter):
		s.answer(cmd, []byte(configSetText))
		return
	case string(args[3]) == s.l.table.Limits.Events:
		s.answer(cmd, []byte(okText))
		return
	}
	events, who := string(args[3]), s.login.asCaller(s)
	s.inBackground(cmd, func(ctx context.Context) []byte {
		reply := r.operate(ctx, who, [][]byte{[]byte("CODIS.CONFIG"), []byte("SET"), []byte(routing.EventsParameter), []byte(events)})
		if resp.IsError(reply) {
			return reply
		}
		return []byte(okText)
	})
}

// slowLogParameter formats a threshold as Redis does: microseconds, or -1 if disabled.
func slowLogParameter(slowerThan int64) string {
	if slowerThan == routing.NoSlowLog {
		return "-1"
	}
	return strconv.FormatInt(slowerThan/1000, 10)
}
