package router

import (
	"bytes"
	"cmp"
	"context"
	"net"
	"strconv"
	"time"

	"codis/raftstore/topology"
	"codis/router/acl"
	"codis/router/command"
	"codis/router/internal/info"
	"codis/router/internal/keyscan"
	"codis/router/internal/routing"
	"codis/router/internal/users"
	"codis/router/resp"
)

// maxDatabases is the upper bound for SELECT. The table has the servers' actual number of databases.
const maxDatabases = topology.MaxDatabases

const (
	okText      = "+OK\r\n"
	pongText    = "+PONG\r\n"
	resetText   = "+RESET\r\n"
	syntaxText  = "-ERR syntax error\r\n"
	dbRangeText = "-ERR DB index is out of range\r\n"
	notIntText  = "-ERR value is not an integer or out of range\r\n"
)

// local handles the commands that the proxy serves itself. Those that need other loops or servers use inBackground.
func (s *session) local(cmd *command.Command, args [][]byte) (taken bool) {
	if s.unconfirmed() && !affectsOnlySession(cmd) {
		return s.withoutLease(cmd)
	}
	switch cmd.Local {
	case command.LocalPing:
		switch {
		case s.l.r.draining.Load():
			s.respond(cmd, []byte(drainingText))
		case len(args) <= 2 && s.subs.active() && s.protocol != resp.RESP3:
			b := resp.AppendBulkString(resp.AppendArray(nil, 2), "pong")
			s.respond(cmd, resp.AppendBulk(b, bytes.Join(args[1:], nil)))
		case len(args) == 1:
			s.respond(cmd, []byte(pongText))
		case len(args) == 2:
			s.respond(cmd, resp.AppendBulk(nil, args[1]))
		default: // the arity in the table has no upper bound
			s.respond(cmd, cmd.AppendArityError(nil))
		}
	case command.LocalEcho:
		s.respond(cmd, resp.AppendBulk(nil, args[1]))
	case command.LocalSubscribe:
		return s.l.pubsub.subscribe(s, cmd, args)
	case command.LocalUnsubscribe:
		if !s.enterPath(subscriberPath) || !s.l.pubsub.flushMessages(s, cmd, args) {
			return false
		}
		s.l.pubsub.unsubscribe(s, cmd, args)
	case command.LocalPubSubChannels, command.LocalPubSubNumSub, command.LocalPubSubNumPat, command.LocalPubSubShardChannels, command.LocalPubSubShardNumSub:
		s.l.pubsub.introspect(s, cmd, args)
	case command.LocalKeys, command.LocalRandomKey:
		s.readKeyspace(cmd, args)
	case command.LocalKillScript:
		s.l.scripts.kill(s, cmd, args)
	case command.LocalEmptyArray:
		s.respond(cmd, []byte("*0\r\n"))
	case command.LocalEmptyMap:
		s.respondAs(cmd, resp.AppendMap(nil, 0))
	case command.LocalModules:
		if s.l.awaitsCatalog(s) {
			return false
		}
		s.respondAs(cmd, resp.Append(nil, s.l.r.commands.Modules()))
	case command.LocalMonitor:
		startMonitor(s, cmd)
	case command.LocalWhoAmI:
		s.respond(cmd, resp.AppendBulkString(nil, s.login.name()))
	case command.LocalCategories:
		s.respond(cmd, users.Categories(s.l.r.commands.Catalog(), args))
	case command.LocalUsers:
		s.login.manageUsers(s, cmd, args)
	case command.LocalMulti:
		s.txn.multi(s, cmd)
	case command.LocalDiscard:
		s.txn.discard(s, cmd)
	case command.LocalUnwatch:
		s.txn.unwatch()
		s.respond(cmd, []byte(okText))
	case command.LocalSelect:
		db, refusal := s.parseDB(args[1])
		if refusal == "" {
			s.db = db
		}
		s.respond(cmd, []byte(cmp.Or(refusal, okText)))
	case command.LocalAuth:
		return s.login.auth(s, cmd, args)
	case command.LocalHello:
		if s.pending > 0 { // another protocol uses other server connections
			return s.awaitReplies()
		}
		return s.hello(cmd, args)
	case command.LocalQuit:
		s.respond(cmd, []byte(okText))
		s.close()
	case command.LocalReset:
		s.reset()
		s.respond(cmd, []byte(resetText))
	case command.LocalTime:
		now := time.Now()
		s.respond(cmd, resp.Append(nil, resp.List{strconv.FormatInt(now.Unix(), 10), strconv.Itoa(now.Nanosecond() / 1000)}))
	case command.LocalReadonly:
		if s.awaitsReplicaProbes() {
			return false
		}
		s.readFrom = routing.ReadReplica
		if s.l.table.ReadFrom == routing.ReadNearest {
			s.readFrom = routing.ReadNearest
		}
		s.respond(cmd, []byte(okText))
	case command.LocalReadwrite:
		s.readFrom = routing.ReadMaster
		s.respond(cmd, []byte(okText))
	case command.LocalCommand:
		s.respondAs(cmd, s.l.r.commands.Catalog().AppendReply(nil, args))
	case command.LocalHelp:
		s.respond(cmd, command.AppendHelp(nil, cmd))
	case command.LocalRole:
		s.respond(cmd, resp.Append(nil, resp.List{"master", 0, resp.List{}}))
	case command.LocalInfo, command.LocalConfigGet:
		s.describeNode(cmd, args)
	case command.LocalConfigSet:
		s.configSet(cmd, args)
	case command.LocalSlotsHashKey:
		b := resp.AppendArray(nil, len(args)-1)
		for _, key := range args[1:] {
			b = resp.AppendInt(b, int64(s.l.table.Placement.Slot(s.db, key)))
		}
		s.respond(cmd, b)
	case command.LocalSlotsInfo, command.LocalSlotsScan:
		if free, replied := s.awaitPromotion(cmd, allGroups); !free {
			return replied
		}
		s.readKeyspace(cmd, args)
	case command.LocalSlotsMapping:
		s.respond(cmd, keyscan.SlotsMapping(s.l.table, cmd, args, s.nullArray()))
	case command.LocalClientTracking:
		return s.l.tracker.configure(s, cmd, args)
	case command.LocalSlowLogGet, command.LocalSlowLogLen, command.LocalSlowLogReset:
		s.respond(cmd, s.l.r.slowLog.Serve(s.login.account, cmd, args))
	default:
		s.client(cmd, args)
	}
	return true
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

// describeNode handles INFO and CONFIG GET.
func (s *session) describeNode(cmd *command.Command, args [][]byte) {
	describe := s.description(cmd, args)
	s.query(cmd, func(ctx context.Context) ([]byte, error) { return describe(ctx), nil })
}

// description returns the function that produces the reply of describeNode, in RESP3. It blocks.
func (s *session) description(cmd *command.Command, args [][]byte) func(context.Context) []byte {
	r, mode, args := s.l.r, s.discovery.port.mode(), cloneArgs(args)
	account := s.login.account
	return func(ctx context.Context) []byte {
		n := info.Node{
			Node: r.nodeStats(), ID: r.cfg.NodeID, Addr: r.cfg.Addr, Unix: r.cfg.Unix, Mode: mode, Started: r.started,
			Loops: len(r.loops), Clients: r.clients.Load(), Masters: &r.samples, Rates: &r.rates, Snapshot: r.snapshot, Commands: r.commands.Catalog(),
		}
		_, n.Port, _ = net.SplitHostPort(r.Addr())
		if cmd.Local == command.LocalConfigGet {
			return n.ConfigGet(ctx, args[2:])
		}
		if account == nil || account.MaySeeServers() {
			n.Admin = func(ctx context.Context, caller string, args [][]byte) []byte {
				return r.admin.ServeAs(ctx, acl.Caller{Name: caller, Role: acl.RoleRead, User: account}, args)
			}
		}
		return n.Info(ctx, args[1:])
	}
}

const (
	configSetText = "-ERR CONFIG SET is not supported by this proxy, except for notify-keyspace-events: " +
		"for a Redis setting such as maxmemory-policy, use CODIS.SERVER.CONFIG SET (on external servers, run CONFIG SET on each); " +
		"for a setting of the proxy, use CODIS.CONFIG SET\r\n"
)

// configSet handles CONFIG SET notify-keyspace-events, which some libraries send on startup. It changes the cluster setting; see
// pubsub.configureEvents.
func (s *session) configSet(cmd *command.Command, args [][]byte) {
	r := s.l.r
	switch {
	case len(args) != 4 || !command.OptionIs(args[2], routing.EventsParameter):
		s.respond(cmd, []byte(configSetText))
		return
	case string(args[3]) == s.l.table.Limits.Events:
		s.respond(cmd, []byte(okText))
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
