package parts

import (
	"cmp"
	"context"
	"fmt"

	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/router/resp"
)

// absent is the TTL of a key that does not exist.
const absent = -2

// state holds the properties of a key that Finish compares.
type state struct {
	expiry, length int64
	groups         []resp.Reply
}

// Finish verifies up-to-date copies (SAFETY K1) and sets their TTLs, in a fixed number of round trips for any number of keys. It
// calls lost for each copy that differs. It may be repeated after more writes and rounds.
func Finish(ctx context.Context, s Servers, keys []Key, lost func(Key, error)) error {
	now, ttl := int64(0), "PEXPIRETIME"
	if !s.ExpireTime {
		r, err := s.From.One(ctx, "TIME")
		if err != nil {
			return err
		}
		now, ttl = redis.UnixMilli(r), "PTTL"
	}
	source, err := states(ctx, s.From, keys, ttl)
	if err != nil {
		return err
	}
	target, err := states(ctx, s.To, keys, "PTTL")
	if err != nil {
		return err
	}
	var persisted []Key
	for i, k := range keys {
		want, got := source[i], target[i]
		if err := k.compare(want, got); err != nil {
			lost(k, err)
			continue
		}
		// Some versions replicate neither a group's read counter nor consumers that have read nothing.
		for j, group := range want.groups {
			of, has := redis.Fields(group), redis.Fields(got.groups[j])
			s.setGroup("SETID", k.Name, of)
			if of["consumers"].Int != has["consumers"].Int {
				consumers, err := s.From.One(ctx, "XINFO", "CONSUMERS", k.Name, of["name"].Text())
				if err != nil && !aboutKey(err) {
					return err
				}
				s.addConsumers(k.Name, of["name"].Text(), consumers)
			}
		}
		if want.expiry >= 0 {
			s.To.Add("PEXPIREAT", k.Name, decimal(now+want.expiry))
		} else if got.expiry >= 0 {
			s.To.Add("PERSIST", k.Name)
			persisted = append(persisted, k)
		}
	}
	if _, err = s.write(ctx); err != nil || len(persisted) == 0 {
		return err
	}
	return Finish(ctx, s, persisted, lost) // a TTL set by an earlier call may have just expired
}

func states(ctx context.Context, at *pipeline.Conn, keys []Key, ttl string) ([]state, error) {
	for _, k := range keys {
		at.Add(ttl, k.Name)
		at.Add(cmp.Or(lengths[k.Kind], "EXISTS"), k.Name)
		if k.Kind == "stream" {
			at.Add("XINFO", "GROUPS", k.Name)
		}
	}
	replies, err := at.Do(ctx)
	if err != nil {
		return nil, err
	}
	all := make([]state, len(keys))
	for i, k := range keys {
		n := 2
		all[i] = state{expiry: integer(replies[0]), length: integer(replies[1])}
		if k.Kind == "stream" {
			all[i].groups, n = parsed(replies[2]).Array, 3
		}
		// The key may have been emptied and recreated with another type.
		if err := firstError(at, replies[:n]); err != nil && (!aboutKey(err) || resp.IsError(replies[0])) {
			return nil, err
		}
		replies = replies[n:]
	}
	return all, nil
}

func (k Key) compare(source, target state) error {
	switch {
	case (source.expiry == absent) != (target.expiry == absent):
		return fmt.Errorf("%w: it exists on only one of the servers", ErrAgain)
	case source.length < target.length && k.Kind == "zset": // a chunked copy can miss removals from the middle of a sorted set
		return fmt.Errorf("%w: members were removed by range", ErrReplay)
	case source.length != target.length && !k.volatile:
		return fmt.Errorf("%w: the source has %d elements, the target %d", ErrAgain, source.length, target.length)
	case len(source.groups) != len(target.groups):
		return fmt.Errorf("%w: the consumer groups differ", ErrAgain)
	}
	for i, group := range source.groups {
		of, has := redis.Fields(group), redis.Fields(target.groups[i])
		if of["name"].Text() != has["name"].Text() || of["pending"].Int != has["pending"].Int || of["consumers"].Int < has["consumers"].Int {
			return fmt.Errorf("%w: consumer group %q differs", ErrReplay, of["name"].Text())
		}
	}
	return nil
}
