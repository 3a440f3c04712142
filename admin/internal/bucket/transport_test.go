package bucket

import (
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func TestOnlyAStalledTransferTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, store := net.Pipe()
		defer client.Close()
		conn, began := deadlineConn{client}, time.Now()
		go io.Copy(io.Discard, store)
		go func() {
			for range 10 { // a slow upload
				time.Sleep(time.Minute)
				conn.Write([]byte("part"))
			}
		}()
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(began) != 10*time.Minute+stallLimit {
			t.Errorf("got %v after %v", err, time.Since(began))
		}
	})
}
