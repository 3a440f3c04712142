package mover

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"codis/migrate/rdb"
	"codis/migrate/redis"
	"codis/router/resp"
)

// Dialect describes the values that one server can export and store.
type Dialect struct {
	// Refusal is the error with which the server currently rejects writes, or nil.
	Refusal *resp.ServerError

	name                                string // describes the server in messages
	replica, valkey                     bool
	compatible, release                 redis.Version // the Redis-compatible and the actual version, which differ for Valkey
	rdb                                 int           // 0 if unknown
	dumps, restores, fieldTTLs, proxied bool
	modules                             []string
	listsModules                        bool
	limits                              sizeLimits
}

// AskDialect probes a server. It writes nothing and needs no scripts, so it works on replicas and on full servers.
func AskDialect(ctx context.Context, o resp.ClientOptions) (Dialect, error) {
	c, err := resp.Dial(ctx, o)
	if err != nil {
		return Dialect{}, err
	}
	defer c.Close()
	const key = "codis-probe"
	r, err := c.Pipeline(ctx, []string{"INFO"}, []string{"MODULE", "LIST"}, []string{"HPEXPIRETIME", key, "FIELDS", "1", "f"},
		[]string{"MULTI"}, []string{"DUMP", key}, []string{"RESTORE", key, "0", ""}, []string{"DISCARD"},
		[]string{"CONFIG", "GET", bulkSetting}, []string{"CONFIG", "GET", bufferSetting})
	if err == nil {
		err = r[0].Err()
	}
	if err != nil {
		return Dialect{}, fmt.Errorf("probe %s: %w", o.Addr, err)
	}
	info, modules, fieldTTL, dump, restore := resp.ParseInfo(r[0].Text()), r[1], refusal(r[2]), refusal(r[4]), refusal(r[5])
	d := Dialect{replica: info["role"] == "slave", valkey: info["valkey_version"] != "", proxied: redis.IsCodis(info),
		fieldTTLs: fieldTTL == nil || !fieldTTL.UnknownCommand(), dumps: !disabled(dump), listsModules: modules.Err() == nil}
	// ACLs do not apply to replicated commands.
	if d.restores = !disabled(restore) || d.replica && restore.Code == "NOPERM"; d.restores {
		d.Refusal = restore
	}
	product, release := "Redis", cmp.Or(info["valkey_version"], info["redis_version"])
	if d.valkey {
		product = "Valkey"
	}
	if d.name = fmt.Sprintf("%s (%s %s)", o.Addr, product, release); d.replica {
		d.name = "replica " + d.name
	}
	d.release, _ = redis.ParseVersion(release)
	d.compatible, _ = redis.ParseVersion(info["redis_version"])
	for _, module := range modules.Array {
		if name := redis.Fields(module)["name"].Text(); name != "lua" { // Valkey's script engine has no data type
			d.modules = append(d.modules, name)
		}
	}
	if !d.replica { // size limits do not apply to replicated commands
		d.limits = sizeLimitsOf(o.Addr, r[7], r[8])
	}
	d.rdb, err = rdb.VersionOf(ctx, c)
	return d, err
}

func refusal(r resp.Reply) *resp.ServerError {
	e, _ := errors.AsType[*resp.ServerError](r.Err())
	return e
}

// disabled reports whether a command was renamed or is forbidden by an ACL.
func disabled(e *resp.ServerError) bool {
	return e != nil && (e.UnknownCommand() || e.Code == "NOPERM" && strings.Contains(e.Text, "command"))
}

// lastSharedRDB is the last RDB version that Redis and Valkey have in common, that of Redis 7.2. Each rejects the other's later versions.
const lastSharedRDB = 11

// canRestore reports whether the server is certain to accept the DUMP payloads of a source.
func (d Dialect) canRestore(source Dialect) bool {
	switch {
	case d.rdb != 0 && source.rdb != 0:
		return source.rdb == d.rdb || source.rdb < d.rdb && (source.rdb <= lastSharedRDB || rdb.IsValkey(source.rdb) == rdb.IsValkey(d.rdb))
	case d.valkey == source.valkey && !d.proxied:
		return !d.release.Less(redis.Version{Major: source.release.Major, Minor: source.release.Minor})
	}
	return source.release.Less(redis.Version{Major: 7, Minor: 4}) && !d.compatible.Less(source.compatible)
}

// Format describes an encoding of values that all servers involved support.
type Format struct {
	// NoDump is the reason why values are copied with ordinary commands. It is empty if DUMP and RESTORE work.
	NoDump string

	fieldTTLs bool // some source supports hash field TTLs
	// Each of these fields names a target that lacks a feature, respectively: hash field TTLs, the stream counters of Redis 7.0,
	// and the stream commands of Redis 6.2.
	noFieldTTLs, noCounters, noConsumers string
	// noModule describes a replica that would silently drop module values that its master accepts.
	noModule string
	limits   sizeLimits // the lowest among the targets
}

// Negotiate chooses the Format. The targets must include replicas, because a master does not notice when they reject a command.
func Negotiate(sources, targets []Dialect) (f Format) {
	for _, from := range sources {
		f.fieldTTLs = f.fieldTTLs || from.fieldTTLs
		for _, to := range slices.Backward(targets) { // iterate backward so that messages name the first target
			switch {
			case !from.dumps:
				f.NoDump = from.name + " does not allow DUMP"
			case !to.restores:
				f.NoDump = to.name + " does not allow RESTORE"
			case !to.canRestore(from):
				f.NoDump = to.name + " cannot read the DUMP payloads of " + from.name
			}
			f.limits.lower(to.limits)
			if !to.fieldTTLs {
				f.noFieldTTLs = to.name
			}
			if to.compatible.Less(redis.Version{Major: 7}) {
				f.noCounters = to.name
			}
			if to.compatible.Less(redis.Version{Major: 6, Minor: 2}) {
				f.noConsumers = to.name
			}
			for _, module := range from.modules {
				if has := func(d Dialect) bool { return slices.Contains(d.modules, module) }; to.replica && to.listsModules && !has(to) && slices.ContainsFunc(targets, has) {
					f.noModule = to.name + " lacks the module " + module
				}
			}
		}
	}
	return f
}

// Warning explains the consequences of NoDump to an operator.
func (f Format) Warning() string {
	except := "module types"
	if f.fieldTTLs && f.noFieldTTLs != "" {
		except += ", hash field TTLs"
	}
	return fmt.Sprintf("%s, so keys are copied with ordinary commands; keys with %s or newer stream features cannot be, and are reported by name", f.NoDump, except)
}

// moduleValue is the first byte of a module type's DUMP payload.
const moduleValue = 7

// admit rejects a write that a target or its replica would not accept. It runs for every request on the connection, so it also
// covers the chunks of big keys.
func (f Format) admit(db int, args [][]byte) error {
	for _, arg := range args[1:] {
		if err := f.limits.argument.check(int64(len(arg))); err != nil {
			return &KeyError{db, string(args[1]), err}
		}
	}
	lacks := func(server string, key int, feature, remedy string) error {
		if server == "" {
			return nil
		}
		return &KeyError{db, string(args[key]), fmt.Errorf("%s does not support %s; upgrade that server, or %s", server, feature, remedy)}
	}
	switch command := strings.ToUpper(string(args[0])); {
	case command == "RESTORE" && f.noModule != "" && bytes.HasPrefix(args[3], []byte{moduleValue}):
		return &KeyError{db, string(args[1]), fmt.Errorf("it has a module type, and %s; load the module there, or detach that replica", f.noModule)}
	case command == "RESTORE" && f.NoDump != "":
		return &KeyError{db, string(args[1]), f.needsDump("its value")}
	case command == "HPEXPIREAT", command == "HSETEX":
		return lacks(f.noFieldTTLs, 1, "hash field TTLs", "remove them with HPERSIST")
	case command == "XSETID" && len(args) > 3:
		return lacks(f.noCounters, 1, "stream counters", "trim the stream")
	case command == "XGROUP" && len(args) > 6:
		return lacks(f.noCounters, 2, "stream counters", "trim the stream")
	case command == "XGROUP" && string(args[1]) == "CREATECONSUMER":
		return lacks(f.noConsumers, 2, "creating stream consumers", "remove them with XGROUP DELCONSUMER")
	}
	return nil
}

func (f Format) needsDump(what string) error {
	return fmt.Errorf("%s can only be copied with DUMP, but %s; use target servers of the source's product and version, or delete the key", what, f.NoDump)
}
