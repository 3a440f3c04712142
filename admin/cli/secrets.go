package cli

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"codis/admin"
	"codis/raftstore/topology"
)

// rotateAndFollow starts a rotation, and shows its progress until it is done.
func (s *session) rotateAndFollow(op *admin.Operation, args []string) error {
	var begun admin.Rotation
	if _, err := s.queryJSON(op, args, &begun); err != nil {
		return err
	}
	var last admin.Rotation
	text, err := poll(s, "CODIS.SECRETS", func(all admin.Secrets) (lines []string, done bool, err error) {
		at := slices.IndexFunc(all.Rotations, func(r admin.Rotation) bool { return r.Name == begun.Name })
		if !all.Live || at < 0 || all.Rotations[at].Epoch < begun.Epoch {
			return []string{waitingForLeader}, false, nil
		}
		last = all.Rotations[at]
		for _, obstacle := range last.Waiting {
			lines = append(lines, "waiting for "+obstacle)
		}
		return append([]string{stepText(last)}, lines...), last.Step == admin.Text(topology.RotationDone), nil
	})
	switch {
	case err != nil:
		return err
	case s.json:
		return s.printJSON(text)
	case last.Name == string(topology.SecretCluster):
		return s.printLines("OK", "each node has stored the new secret in the file named secret in its data directory",
			"if a node has a secret-file, copy the new secret there and reload the node; codis secrets lists these nodes")
	}
	return s.printLines("OK", "each node with servers has stored the new password in servers/password in its data directory")
}

func stepText(r admin.Rotation) string {
	switch topology.RotationStep(r.Step) {
	case topology.RotationAdding:
		return "adding the new value"
	case topology.RotationSwitching:
		return "switching to the new value"
	case topology.RotationRetiring:
		return "retiring the old value"
	case topology.RotationDone:
		return "rotated"
	}
	return "never rotated"
}

func (s *session) printSecrets(all admin.Secrets) error {
	var lines []string
	rotations := [][]string{{"SECRET", "STATE", "SINCE"}}
	for _, r := range all.Rotations {
		since := ""
		if r.At != nil {
			since = timestamp(*r.At)
		}
		if rotations = append(rotations, []string{r.Name, stepText(r), since}); len(r.Waiting) > 0 {
			lines = append(lines, fmt.Sprintf("the rotation of %s waits for %s", topology.SecretKind(r.Name).Title(), strings.Join(r.Waiting, ", ")))
		}
	}
	passwords := [][]string{{"NODE", "OLD PASSWORD OF", "CONNECTIONS", "LOGINS", "LAST LOGIN", "FROM"}}
	for _, n := range all.Nodes {
		if !n.Replied {
			lines = append(lines, fmt.Sprintf("node %s did not reply, so its secrets are unknown", n.Node))
		} else if n.RetiredSecret {
			lines = append(lines, fmt.Sprintf("the configuration of node %s names a retired cluster secret", n.Node))
		}
		for _, p := range n.OldPasswords {
			last := ""
			if p.LastLogin != nil {
				last = timestamp(*p.LastLogin)
			}
			passwords = append(passwords, []string{n.Node, p.User, fmt.Sprint(p.Connections), fmt.Sprint(p.Logins), last, string(p.Client)})
		}
	}
	err := s.printTable(rotations)
	if len(passwords) > 1 {
		err = errors.Join(err, s.printLines(""), s.printTable(passwords))
	}
	if len(lines) > 0 {
		err = errors.Join(err, s.printLines(append([]string{""}, lines...)...))
	}
	return err
}
