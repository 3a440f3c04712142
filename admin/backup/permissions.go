package backup

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"codis/admin"
	"codis/raftstore/topology"
	"codis/router/acl"
	"codis/router/command"
	"codis/router/resp"
)

// checkAccepted returns an error if the nodes would refuse one of the recorded commands, because of the user's ACL rules or its size.
func (r *rewinder) checkAccepted(ctx context.Context, settings topology.Settings) error {
	user, err := r.user(ctx)
	if err != nil {
		return fmt.Errorf("read the user's permissions: %w", err)
	}
	limit := settings.Bytes("proto-max-bulk-len")
	check := func(b batch) error {
		for _, x := range b.Exchanges {
			if user.Free() && int64(len(x.Requests)) <= limit {
				continue
			}
			for rest := x.Requests; len(rest) > 0; {
				request, n, err := resp.ParseReply(rest)
				if err == nil {
					err = checkRequest(request, user, limit)
				}
				if err != nil {
					return err
				}
				rest = rest[n:]
			}
		}
		return nil
	}
	return cmp.Or(r.writes.each(check), r.deletions.each(check))
}

func checkRequest(request resp.Reply, user *acl.User, limit int64) error {
	args := make([][]byte, len(request.Array))
	for i, arg := range request.Array {
		if args[i] = arg.Str; int64(len(arg.Str)) > limit {
			return fmt.Errorf("a value has %d bytes, which exceeds the setting proto-max-bulk-len; raise it", len(arg.Str))
		}
	}
	verdict, denied := user.Check(command.Lookup(args[0]).Resolve(args), args), string(args[0])
	if verdict == acl.Allowed {
		return nil
	} else if verdict == acl.DeniedKey {
		denied += fmt.Sprintf(" %+.64q", args[1])
	}
	return &resp.ServerError{Code: string(admin.CodeNoPerm),
		Text: fmt.Sprintf("%s user %s may not run %s, which this rewind needs; allow that, or run the rewind as another user", admin.CodeNoPerm, user.Name, denied)}
}

// user returns the user as which the rewind writes.
func (r *rewinder) user(ctx context.Context) (*acl.User, error) {
	options, err := r.Nodes(ctx)
	var users []admin.User
	if err == nil && options.User != "" {
		err = r.retry(ctx, &users, "CODIS.USERS")
	}
	if at := slices.IndexFunc(users, func(u admin.User) bool { return u.Name == options.User }); at >= 0 {
		return acl.Parse(options.User, users[at].Rules)
	}
	return acl.Unrestricted, err
}
