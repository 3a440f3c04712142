package api

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// TestDisconnectCancelsOnlyReads checks that a change runs to completion after its client disconnects, as with RESP.
func TestDisconnectCancelsOnlyReads(t *testing.T) {
	a, err := New(Config{Ops: newFakeOps(), Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	gone, cancel := context.WithCancel(context.WithValue(t.Context(), http.LocalAddrContextKey, &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}))
	cancel()
	for method, want := range map[string]int{http.MethodPost: http.StatusCreated, http.MethodGet: http.StatusInternalServerError} {
		r := httptest.NewRequestWithContext(gone, method, "http://localhost"+Prefix+"/groups", strings.NewReader(`{"id":7,"servers":["h:1"]}`))
		r.RemoteAddr = "127.0.0.1:1"
		r.Header.Set("Content-Type", "application/json")
		w := httptest.NewRecorder()
		a.ServeHTTP(w, r)
		if w.Code != want {
			t.Errorf("%s: %d %s, want %d", method, w.Code, w.Body, want)
		}
	}
}
