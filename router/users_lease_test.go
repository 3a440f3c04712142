package router

import (
	"sync/atomic"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp/resptest"
)

func TestUsersNeedALease(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"stop", "reads", "serve"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			var now, until atomic.Int64
			now.Store(1)
			state := withSettings(t, newState(t, resptest.StartRedis(t).Addr), "on-quorum-loss", mode)
			state = apply(t, state, topology.UserSet{Name: "ann", Rules: unrestricted + " role:admin"})
			r := newRouterFor(t, Config{Clock: now.Load, LeaseUntil: until.Load, Password: "main", AdminPassword: "boss"}, state, infoAdmin{})
			ann, other := dialWire(t, r), dialWire(t, r)
			other.wantPart("OK", "AUTH main")
			other.wantPart("OK", "AUTH admin boss")
			ann.send("HELLO 2 AUTH ann x\r\n")
			ann.wantNoReply()
			now.Add(int64(time.Minute))
			ann.wantNext(unconfirmedText)
			ann.wantClosed()
			ann = dialWire(t, r)
			ann.send("AUTH ann x\r\n")
			ann.wantNoReply()
			until.Store(1 << 60)
			ann.wantNext(okText)

			until.Store(1)
			other.wantPart("OK", "AUTH admin boss")
			other.wantPart("cluster_id", "CODIS.INFO")
			for line, served := range map[string]string{"CODIS.INFO": "cluster_id", "ACL USERS": "ann", "KEYS *": "*0", "SLOWLOG LEN": ":", "CLIENT LIST": "user=ann"} {
				if mode == "stop" {
					served = unconfirmedText
				}
				ann.wantPart(served, line)
			}
			dialWire(t, r).wantPart(map[bool]string{true: unconfirmedText, false: okText}[mode == "stop"], "AUTH ann x")
			for _, line := range []string{"SELECT 1", "MULTI", "DISCARD"} {
				ann.wantPart("OK", line)
			}
			r.SetState(apply(t, state, topology.UserSet{Name: "ann", Rules: "on ~* +@all", Was: state.Users["ann"]}))
			ann.wantClosed() // the password may have been revoked before this client logged in
		})
	}
}
