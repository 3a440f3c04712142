package supervisor

import (
	"context"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"codis/migrate/redis"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// Claim is the state of a local server directory whose server the topology assigns to another node.
type Claim string

const (
	// ClaimRunning means that the server's process runs in this directory.
	ClaimRunning Claim = "running"
	// ClaimStopped means that the directory has data and no process.
	ClaimStopped Claim = "stopped"
	// ClaimOutdated means that the directory is a copy: its server has been seen running elsewhere, or has moved since.
	ClaimOutdated Claim = "outdated"
)

const (
	// outdatedFile marks a directory as ClaimOutdated, until a server starts in it.
	outdatedFile = "outdated"
	// copyPause is how long a directory that appears on a running node must keep its size to count as completely copied.
	copyPause = 5 * time.Second
	// probeTimeout bounds the check for a server's process on another node.
	probeTimeout = 2 * time.Second
	maxLeftovers = 10
)

// growth records the size of a directory and the time at which the size last changed.
type growth struct {
	size int64
	at   time.Time
}

// watchDirectories reports the server directories that do not belong to this node, until ctx is done.
func (v *Supervisor) watchDirectories(ctx context.Context) {
	sizes := map[string]growth{}
	names, _ := subdirectories(v.root) // errors are reported when a server is checked
	for _, id := range names {
		sizes[id] = growth{size: directory(filepath.Join(v.root, id)).size()}
	}
	for {
		v.scan(ctx, sizes, time.Now())
		select {
		case <-period.After(idleInterval):
		case <-ctx.Done():
			return
		}
	}
}

// scan updates the claims and leftovers of the report.
func (v *Supervisor) scan(ctx context.Context, sizes map[string]growth, now time.Time) {
	names, _ := subdirectories(v.root)
	s, current := v.cfg.State() // read second, so that the state is at least as new as the directories
	if !current {
		return // a node that has just rejoined does not know its servers yet
	}
	claims := map[string]Claim{}
	var leftovers []string
	for _, id := range names {
		m, listed := s.Fleet.Server(id)
		dir := directory(filepath.Join(v.root, id))
		if listed && v.owns(m) {
			continue
		}
		if !listed || v.cfg.Capacity == 0 || dir.lacksData() {
			leftovers = append(leftovers, id)
			continue
		}
		if size := dir.size(); size != sizes[id].size {
			sizes[id] = growth{size, now}
		}
		claim := dir.claim(ctx, s, m)
		if claim == ClaimOutdated {
			leftovers = append(leftovers, id)
		}
		if claim == ClaimRunning || now.Sub(sizes[id].at) > copyPause {
			claims[id] = claim
		}
	}
	var occupied []string
	for _, id := range leftovers {
		dir := directory(filepath.Join(v.root, id))
		if _, running := v.cfg.launcher().Process(string(dir)); running {
			occupied = append(occupied, dir.address())
		}
	}
	leftovers = leftovers[:min(len(leftovers), maxLeftovers)]
	v.mu.Lock()
	changed := !maps.Equal(claims, v.report.Claims) || !slices.Equal(leftovers, v.report.Leftovers) || !slices.Equal(occupied, v.report.Occupied)
	v.report.Claims, v.report.Leftovers, v.report.Occupied = claims, leftovers, occupied
	v.mu.Unlock()
	if changed {
		v.cfg.Changed()
	}
}

// claim returns the state of a local directory that holds m's data. If m is running elsewhere, it marks the directory as outdated.
// The mark is stored on disk, because it matters only later, when the original server is down and cannot be probed.
func (d directory) claim(ctx context.Context, s *topology.State, m topology.ManagedServer) Claim {
	switch last := d.address(); {
	case d.read(outdatedFile) != "", last != "" && last != m.Addr:
		return ClaimOutdated
	case d.locked(): // a copy has the original's pid file, but not its lock
		return ClaimRunning
	case responds(ctx, s, m) && !d.locked(): // this node may have just adopted and started it
		_ = d.write(outdatedFile, "This is a copy. The server has since run at "+m.Addr+".\n") // the next scan retries
		return ClaimOutdated
	}
	return ClaimStopped
}

// responds reports whether a server runs at its recorded address.
func responds(ctx context.Context, s *topology.State, m topology.ManagedServer) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	c, err := redis.Dial(ctx, Target(s, m))
	if err != nil {
		return false
	}
	defer c.Close()
	reply, err := c.Do(ctx, "INFO", "server")
	return err == nil && Serves(resp.ParseInfo(reply.Text()), m)
}

// size returns the total size of the files that can be read.
func (d directory) size() (total int64) {
	_ = filepath.WalkDir(string(d), func(_ string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return nil
		}
		if info, err := entry.Info(); err == nil {
			total += info.Size()
		}
		return nil
	})
	return total
}
