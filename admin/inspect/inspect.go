// Package inspect describes one key for the dashboard. It reads from the key's master, and sends only commands that the
// user's ACL allows. Package api authenticates the user.
package inspect

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"codis/admin"
	"codis/admin/internal/operation"
	"codis/migrate/fence"
	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/acl"
	"codis/router/command"
	"codis/router/resp"
)

// Request names a key.
type Request struct {
	Key string `json:"key"`
	DB  int    `json:"db"`
	// Escaped is set if Key contains escapes such as \xff, because JSON cannot carry binary names.
	Escaped bool `json:"escaped"`
}

// Key describes a key. Fields that are unknown or not permitted are null.
type Key struct {
	Type      string               `json:"type" doc:"Reply of TYPE; none if the key does not exist"`
	Slot      int                  `json:"slot"`
	Group     int                  `json:"group"`
	Master    string               `json:"master"`
	Rule      admin.Text           `json:"rule" doc:"Co-location rule that places the key"`
	TTL       *int64               `json:"ttl_ms" doc:"-1 if the key does not expire"`
	Memory    *int64               `json:"memory_bytes"`
	Length    *int64               `json:"length" doc:"Bytes of a string, or number of elements"`
	Preview   admin.List[[]string] `json:"preview" doc:"One row per element; binary data is quoted and escaped"`
	Truncated bool                 `json:"truncated" doc:"Whether the preview omits part of the value"`
	Notes     admin.List[string]   `json:"notes" doc:"Why fields are missing"`
}

// Read describes a key with the permissions of user. A nil user has all permissions.
func Read(ctx context.Context, state func() *topology.State, user *acl.User, r Request) (Key, error) {
	name, err := r.name()
	if err != nil {
		return Key{}, err
	}
	if fence.IsReserved([]byte(name)) { // reserved keys can hold copies of other keys
		return Key{}, operation.BadArg("keys that begin with %q are reserved for slot migration", fence.Prefix)
	}
	in := inspection{user: user, name: name}
	denied := in.permit("TYPE", name)
	if denied == nil && r.DB != 0 {
		denied = in.permit("SELECT", strconv.Itoa(r.DB))
	}
	if denied != nil {
		return Key{}, operation.Refuse(admin.CodeNoPerm, "", "%v", denied)
	}
	s := state()
	if in.Key = locate(s, r.DB, name); in.Group == 0 {
		return Key{}, operation.Refuse(topology.CodeBusy, "run CODIS.ASSIGN AUTO", "slot %d is not assigned to a group", in.Slot)
	}
	if err := in.read(ctx, redis.TargetFor(s, in.Group, in.Master), r.DB); err != nil {
		return Key{}, operation.Refuse(operation.CodeServer, "", "cannot read the key from group %d: %v", in.Group, err)
	}
	if locate(state(), r.DB, name).Master != in.Master {
		return Key{}, operation.Refuse(topology.CodeBusy, "try again", "the key has just moved to another server")
	}
	return in.Key, nil
}

// name validates the request and returns the key's bytes.
func (r Request) name() (string, error) {
	if err := new(admin.Database).ParseArg(strconv.Itoa(r.DB)); err != nil || !r.Escaped {
		return r.Key, err
	}
	name, err := strconv.Unquote(`"` + r.Key + `"`)
	if err != nil {
		return "", operation.BadArg(`invalid escape in the key: write a byte as \xff, a backslash as \\ and a quote as \"`)
	}
	return name, nil
}

func locate(s *topology.State, db int, name string) Key {
	slot, rule := s.Placement().Locate(db, []byte(name))
	group := s.Slots[slot].Group
	k := Key{Slot: slot, Group: group, Master: s.Groups[group].Master}
	if rule != nil {
		k.Rule = admin.Text(rule.Name)
	}
	return k
}

type inspection struct {
	Key
	user   *acl.User
	name   string
	client *resp.Client
}

// permit returns an error unless the user may send a command.
func (in *inspection) permit(args ...string) error {
	if in.user == nil {
		return nil
	}
	argv := make([][]byte, len(args))
	for i, arg := range args {
		argv[i] = []byte(arg)
	}
	c := command.Lookup(argv[0]).Resolve(argv)
	name := strings.ToUpper(strings.ReplaceAll(c.Name, "|", " "))
	switch in.user.Check(c, argv) {
	case acl.Allowed:
		return nil
	case acl.DeniedKey:
		return fmt.Errorf("user %s may not run %s on this key", in.user.Name, name)
	}
	return fmt.Errorf("user %s may not run %s", in.user.Name, name)
}

func (in *inspection) read(ctx context.Context, master redis.Target, db int) (err error) {
	if in.client, err = redis.Dial(ctx, master); err != nil {
		return err
	}
	defer in.client.Close()
	replies, err := in.client.Pipeline(ctx, []string{"SELECT", strconv.Itoa(db)}, []string{"TYPE", in.name})
	if err == nil {
		err = errors.Join(replies[0].Err(), replies[1].Err())
	}
	if err != nil {
		return err
	}
	if in.Type = replies[1].Text(); in.Type == "none" {
		return nil
	}
	in.TTL, in.Memory = in.integer(ctx, "PTTL", in.name), in.integer(ctx, "MEMORY", "USAGE", in.name)
	in.note(in.preview(ctx))
	return nil
}

// integer returns the reply to a command, or nil if it is denied or fails.
func (in *inspection) integer(ctx context.Context, args ...string) *int64 {
	if err := in.permit(args...); err != nil {
		in.note(err)
		return nil
	}
	reply, err := in.client.Do(ctx, args...)
	if in.note(err); reply.Kind != resp.KindInteger {
		return nil
	}
	return &reply.Int
}

func (in *inspection) note(err error) {
	if err != nil {
		in.Notes = append(in.Notes, err.Error())
	}
}
