package backup

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"codis/admin"
	"codis/admin/textfile"
)

// hasUsers reports whether the cluster has users. Only then does a backup need the admin role.
func hasUsers(e admin.Export) bool {
	return slices.ContainsFunc(e.SecretsLeftOut, func(name string) bool { return strings.HasPrefix(name, "user ") })
}

func parseUsers(text []byte) (users []admin.User, err error) {
	if err := textfile.UnmarshalJSON(text, &users); err != nil {
		return nil, fmt.Errorf("%s: %w", usersFile, err)
	}
	return users, nil
}

// digestOf hashes names and rules, so that the file's encoding and layout do not matter.
func digestOf(users []admin.User) string {
	sum := sha256.New()
	for _, user := range users {
		fmt.Fprintf(sum, "%s %s\n", user.Name, user.Rules)
	}
	return hex.EncodeToString(sum.Sum(nil))
}

// readUsers adds the users to b. The manifest may be nil.
func (c Config) readUsers(b *contents, m *manifest) error {
	text, err := os.ReadFile(c.path(usersFile))
	if errors.Is(err, os.ErrNotExist) && (m == nil || m.UsersDigest == "") {
		if hasUsers(b.table) {
			b.warnf("%s is missing, so users cannot be restored", usersFile)
		}
		return nil
	} else if err != nil {
		return err
	}
	if b.users, err = parseUsers(text); err == nil && m != nil && digestOf(b.users) != m.UsersDigest {
		return fmt.Errorf("%s %w: it is corrupt or was edited; change users after the restore", usersFile, ErrMismatch)
	}
	return err
}

// restoreUsers creates users with their passwords. It can be repeated.
func (c Config) restoreUsers(ctx context.Context, users []admin.User) error {
	for _, user := range users {
		command := append([]string{"CODIS.USER", "SET", user.Name, "reset"}, strings.Fields(user.Rules)...)
		if _, err := c.Ask(ctx, command...); err != nil {
			return fmt.Errorf("restore user %s: %w", user.Name, err)
		}
	}
	return nil
}
