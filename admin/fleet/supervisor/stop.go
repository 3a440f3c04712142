package supervisor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"codis/raftstore/period"
)

// stoppedFile keeps a running node from restarting its servers. It is empty, so that it can be created on a full disk.
const stoppedFile = "stopped"

// visibleWithin is how long Stop waits for a starting server to write its pid file.
const visibleWithin = 10 * time.Second

// Root returns the directory that holds a node's servers.
func Root(nodeDir string) string { return filepath.Join(nodeDir, "servers") }

func stopped(root string) bool {
	_, err := os.Stat(filepath.Join(root, stoppedFile))
	return err == nil
}

// Stop shuts down the servers in a node's directory, whether or not the node is running, and returns how many were up.
// They stay down until Resume or the node's next start. Stop never kills a server: it fails if one outlasts ctx, or cannot be found.
func Stop(ctx context.Context, nodeDir string) (int, error) {
	if _, err := os.Stat(nodeDir); err != nil {
		return 0, err
	}
	root := Root(nodeDir)
	if err := os.WriteFile(filepath.Join(root, stoppedFile), nil, 0o600); errors.Is(err, os.ErrNotExist) {
		return 0, nil
	} else if err != nil {
		return 0, err
	}
	return stopAll(ctx, root, visibleWithin)
}

// stopAll signals the servers until they have exited. It gives up on a server whose process it has not found within grace.
func stopAll(ctx context.Context, root string, grace time.Duration) (int, error) {
	names, err := subdirectories(root)
	began, found := time.Now(), map[string]bool{}
	for count := 0; ; {
		names = slices.DeleteFunc(names, func(name string) bool {
			d, failure := directory(filepath.Join(root, name)), error(nil)
			pid, running := d.process()
			switch {
			case pid > 0:
				found[name], failure = true, d.signal(pid)
			case running && !found[name] && time.Since(began) >= grace:
				failure = fmt.Errorf("server %s holds the lock %s, but this command cannot find its process; "+
					"run the command as the node's user, and in the node's container if it has one", name, d.path(lockFile))
			}
			err = errors.Join(err, failure)
			return !running || failure != nil
		})
		if count = max(count, len(names)); len(names) == 0 {
			return count, err
		}
		if period.Sleep(ctx, busyInterval) != nil { // poll, because only a parent can wait for a process to exit
			return count, errors.Join(err, fmt.Errorf("server %s is still running: %s", names[0], directory(filepath.Join(root, names[0])).logTail()))
		}
	}
}

// Resume lets a node start its servers again after Stop.
func Resume(nodeDir string) error {
	if _, err := os.Stat(nodeDir); err != nil {
		return err
	}
	return os.RemoveAll(filepath.Join(Root(nodeDir), stoppedFile))
}

// HasServers reports whether a node's directory holds server directories.
func HasServers(nodeDir string) bool {
	names, _ := subdirectories(Root(nodeDir)) // New reports an unreadable directory
	return len(names) > 0
}

func subdirectories(root string) (names []string, err error) {
	entries, err := os.ReadDir(root)
	for _, e := range entries {
		if e.IsDir() && e.Name() != "lost+found" {
			names = append(names, e.Name())
		}
	}
	return names, err
}
