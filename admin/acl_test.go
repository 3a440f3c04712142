package admin

import (
	"errors"
	"testing"

	"codis/admin/admintest"
	"codis/raftstore/topology"
	"codis/router/acl"
)

func TestLeaderRechecksForwardedCaller(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		change  []string
		allowed bool
	}{
		"other rules":  {[]string{"SET", "ann", "~x"}, true},
		"deleted":      {[]string{"DELETE", "ann"}, false},
		"demoted":      {[]string{"SET", "ann", "role:operate"}, false},
		"disabled":     {[]string{"SET", "ann", "off"}, false},
		"new password": {[]string{"SET", "ann", "resetpass", ">new"}, false},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, admintest.NewServers())
			c.mustSend(t, "CODIS.USER", "SET", "ann", "on", ">old", "role:admin")
			follower := c.nodes["n3"].ops
			stale := acl.Caller{Name: "ann@client", Role: acl.RoleAdmin, User: follower.User("ann")}
			c.mustSend(t, append([]string{"CODIS.USER"}, tt.change...)...)
			_, err := follower.JSON(t.Context(), stale, "CODIS.USER", "SET", "eve", "role:admin")
			if created := follower.User("eve") != nil; created != tt.allowed || !created && !errors.Is(err, &topology.Error{Code: CodeNoPerm}) {
				t.Errorf("created is %t, error %v", created, err)
			}
			if _, err := follower.JSON(t.Context(), stale, asUser, "ann", stale.User.Credentials(), "CODIS.USERS"); err == nil {
				t.Errorf("a client can send %s", asUser)
			}
		})
	}
}
