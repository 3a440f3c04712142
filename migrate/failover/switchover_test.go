package failover

import (
	"strings"
	"testing"
)

func TestFirstGuardRoundKeepsThePassword(t *testing.T) {
	t.Parallel()
	needsACL(t)
	c := newCluster(t, clusterSpec{replicas: 1, asleep: true})
	r, g := newReconciler(c.control, 1), c.group()
	login := r.login(t.Context(), c.State(), g) // the credentials that replicas get after a promotion
	validAfterRound := func() bool {
		t.Helper()
		if err := r.keepGuard(t.Context(), action{epoch: g.Epoch}); err != nil {
			t.Fatal(err)
		}
		_, err := c.first.Client(t).Do(t.Context(), "AUTH", login.User, login.Password)
		return err == nil
	}
	if !validAfterRound() {
		t.Fatal("the first round locked out a replica that was logging in")
	}
	if r.renewGuard(); validAfterRound() {
		t.Error("a password that was written to a file is still valid")
	}
}

func TestHistoryHasTheReasonOfASwitchover(t *testing.T) {
	t.Parallel()
	c := newCluster(t, clusterSpec{replicas: 1})
	c.write(1)
	c.caughtUp()
	_, err := c.control.Promote(t.Context(), Promote{Group: 1, Addr: c.others()[0].Addr, Reason: "a drain"})
	if !strings.Contains(c.history(), "begins: a drain") {
		t.Errorf("error %v, history:\n%s", err, c.history())
	}
}
