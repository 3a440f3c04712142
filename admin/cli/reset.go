package cli

import (
	"errors"
	"fmt"
	"strings"

	ucli "github.com/urfave/cli/v2"

	"codis/raftstore"
)

// resetCommand returns `codis node reset`.
func resetCommand() *ucli.Command {
	return serverCommand(&ucli.Command{
		Name: "reset", Usage: "Set aside a stopped node's Raft state, so that it can rejoin with its servers",
		Flags: localFlags(&ucli.BoolFlag{Name: "yes", Usage: "Reset the node; without this flag, only show what would happen"}),
		Description: "Use it on the other machines after codis recover, on a node whose Raft files are damaged, or on a removed node.\n" +
			"The Raft state moves into a subdirectory. Redis data, kept copies and the cluster secret stay in place.\n" +
			"Then start the node as before. It rejoins through its former peers or --join, and never bootstraps a cluster.\n\n" +
			"Examples:\n  codis node reset --dir /var/lib/codis --yes",
	}, (*session).resetNode)
}

func (s *session) resetNode() error {
	cfg, err := s.nodeConfig()
	if err != nil {
		return err
	}
	r, err := raftstore.PlanReset(cfg.Dir)
	if err != nil {
		return err
	}
	next := "It knows no other node, so start it with --join and the address of a member."
	if len(r.Peers) > 0 {
		next = fmt.Sprintf("Start it as before: it rejoins through %s or --join.", strings.Join(r.Peers, ", "))
	}
	node := "the node"
	if r.NodeID != "" {
		node = "node " + r.NodeID
	}
	plan := fmt.Sprintf("The reset moves the Raft state of %s to %s.", node, r.Archive)
	done := fmt.Sprintf("The Raft state of %s is now in %s.", node, r.Archive)
	if r.Archive == "" {
		plan = cfg.Dir + " has no Raft state to set aside."
		done = plan
	}
	if !s.c.Bool("yes") {
		return errors.Join(s.printLines(plan+" Redis data is not touched.",
			"The node then needs a cluster to rejoin: the other nodes must have a quorum, or one of them must be recovered with codis recover.",
		), errors.New("nothing was changed; pass --yes to reset the node"))
	}
	if err := r.Commit(); err != nil {
		return err
	}
	return s.printLines(done+" Redis data was not touched.", "The node is reset. "+next)
}
