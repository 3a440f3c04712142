package backup

import (
	"context"
	"fmt"
	"slices"
	"time"

	"codis/admin"
	"codis/migrate/redis"
	"codis/raftstore/period"
)

// maxRemoteLag is how far a remote replica may lag before the backup retries without pausing writes.
const maxRemoteLag = maxPause / 2

// siteOfNode returns the site of the queried node, from which all data is read, or "" if the cluster has no sites. If a master is at
// another site, the node must hold a lease: only then is its topology as new as the masters' data.
func (c Config) siteOfNode(ctx context.Context, e admin.Export) (site string, err error) {
	if len(e.Nodes) == 0 || e.Nodes[0].Site == "" {
		return "", nil
	}
	var info admin.Overview
	if err := c.call(ctx, &info, "CODIS.INFO", "LOCAL"); err != nil {
		return "", err
	}
	for _, n := range e.Nodes {
		if n.ID == info.NodeID {
			site = n.Site
		}
	}
	remote := slices.ContainsFunc(groupsAt(e, site), func(g group) bool { return g.RemoteMaster })
	if remote && (info.LeaseLeftMS == nil || *info.LeaseLeftMS <= 0) {
		return "", cutOff(site, fmt.Errorf("node %s has no lease", info.NodeID))
	}
	return site, nil
}

// cutOff explains why a standby site cannot be backed up on its own. Redis serves no snapshot from a disconnected replica.
func cutOff(site string, cause error) error {
	return fmt.Errorf("a backup at site %s needs the link to the primary site (%w); back up there, or restore the link; if that site is lost, promote this one first: see codis docs sites", site, cause)
}

// checkRemote returns an error unless the source is a replica that keeps up with its remote master. Otherwise, the data would cross
// the link, or writes would be paused for a snapshot that cannot start in time.
func (s *snapshot) checkRemote(ctx context.Context, master redis.Replication) error {
	if s.source == s.master {
		why := "it has no replica there"
		for _, addr := range s.group.Replicas {
			why = s.excluded[addr].Error()
		}
		return fmt.Errorf("group %d cannot be read at site %s: %s; see codis sites, or back up through a node at its master's site", s.group.ID, s.group.Site, why)
	}
	for deadline := time.Now().Add(maxRemoteLag); time.Now().Before(deadline); {
		if replica, err := redis.AskReplication(ctx, s.source); err != nil || replica.Offset >= master.Offset {
			return err
		}
		if err := period.Sleep(ctx, 10*fastPoll); err != nil {
			return err
		}
	}
	return fmt.Errorf("%w: replica %s of group %d lags by more than %v; see codis sites", errAgain, s.source.Addr(), s.group.ID, maxRemoteLag)
}
