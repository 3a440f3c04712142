package router

import (
	"strings"
	"testing"

	"codis/router/resp/resptest"
)

// TestUnsubscribeKeepsEarlierMessages checks that a message published before UNSUBSCRIBE arrives before its confirmation.
func TestUnsubscribeKeepsEarlierMessages(t *testing.T) {
	t.Parallel()
	resptest.Needs(t, 6, 0)
	r, _ := newCluster(t, 2, Config{})
	w := dialWire(t, r)
	w.do("HELLO", "3")
	for range 10 {
		w.send("SUBSCRIBE c\r\nPUBLISH c text\r\nUNSUBSCRIBE c\r\n")
		if got := w.read() + w.read() + w.read(); !strings.Contains(got, "text") {
			t.Fatalf("got %q", got)
		}
		w.read()
	}
}
