package raftstore

import (
	"context"
	"log/slog"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"codis/raftstore/topology"
)

func lossIs(mode string) topology.Body { return settingOf("on-quorum-loss", mode) }

// TestSaver checks that a burst of tables causes one delayed write, of the last table.
func TestSaver(t *testing.T) {
	d, err := openDisk(filepath.Join(t.TempDir(), "n1"), time.Second)
	if err != nil {
		t.Fatal(err)
	}
	defer d.close()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		v := newSaver(d, slog.New(slog.DiscardHandler))
		var running sync.WaitGroup
		running.Go(func() { v.run(ctx) })
		defer running.Wait()
		defer cancel()
		table := func(timeout string) *topology.State {
			s := topology.NewState()
			s.ClusterID, s.Epoch, s.Settings = "c1", 1, topology.Settings{"timeout": timeout}
			s.Nodes["n1"] = topology.Node{ID: "n1", Incarnation: "i", Addr: "127.0.0.1:1", PeerAddr: "127.0.0.1:2", Voter: true}
			return s
		}
		check := func(want string) {
			t.Helper()
			synctest.Wait()
			got := ""
			if s, _, err := d.table(); err != nil {
				t.Fatal(err)
			} else if s != nil {
				got = s.Settings.Text("timeout")
			}
			if got != want {
				t.Errorf("the table on disk has timeout %q, want %q", got, want)
			}
		}
		v.put(table("2s"))
		v.put(table("3s"))
		check("")
		time.Sleep(saveAfter) // advances the fake clock to the pending write
		check("3s")
		v.put(table("4s"))
		check("3s")
		time.Sleep(saveAfter) // advances the fake clock to the pending write
		check("4s")
	})
}
