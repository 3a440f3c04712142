package api

import (
	"encoding/json"
	"net/http"
	"sync/atomic"
	"testing"
)

func TestUnconfirmedUsersAreRefused(t *testing.T) {
	t.Parallel()
	ops := newFakeOps()
	ops.users = map[string]string{"ann": "on >x role:admin"}
	s, a := newServer(t, ops, "x")
	var lapsed atomic.Bool
	a.cfg.UsersConfirmed = func() bool { return !lapsed.Load() }
	for user, want := range map[string]int{"ann": http.StatusServiceUnavailable, "admin": http.StatusOK} {
		lapsed.Store(false)
		login := request{method: "POST", path: "/session", body: `{"user":"` + user + `","password":"x","bearer":true}`}
		var session struct{ Token string }
		if err := json.Unmarshal(send(t, s, login).body, &session); err != nil || session.Token == "" {
			t.Fatalf("%s has no token: %v", user, err)
		}
		lapsed.Store(true)
		for _, q := range []request{login, {method: "GET", path: "/groups", header: map[string]string{"Authorization": "Bearer " + session.Token}}} {
			if got := send(t, s, q); got.StatusCode != want {
				t.Errorf("%s, %s: %d %s", user, q.path, got.StatusCode, got.body)
			}
		}
	}
}
