package cli

import (
	"errors"
	"fmt"
	"slices"

	"codis/admin"
)

// showLoss prints the data that a forced command will lose. It ignores errors: the command itself reports them, and older nodes
// have no preview.
func (s *session) showLoss(op *admin.Operation, args []string) {
	var preview admin.Notes
	if _, err := s.queryJSON(op, append(slices.Clone(args), "DRYRUN"), &preview); err == nil {
		for _, line := range preview.Notes {
			s.progress(toCLISyntax(line))
		}
	}
}

func (s *session) printKept(copies []admin.KeptCopy) error {
	if len(copies) == 0 {
		return s.printLines("no kept copies")
	}
	table, details := [][]string{{"ID", "NODE", "GROUP", "SERVER", "AT", "KEYS", "SIZE", "FORMAT"}}, ""
	for _, c := range copies {
		group := ""
		if c.Group != 0 {
			group = fmt.Sprint(c.Group)
		}
		table = append(table, []string{c.ID, c.Node, group, c.Server, timestamp(c.At), optional(c.Keys), size(&c.Bytes), c.Format})
		details += fmt.Sprintf("\n%s\n  kept because %s\n", printable(c.Path), printable(c.Reason))
	}
	err := s.printTable(table, "AT", "SERVER", "SIZE")
	_, failed := fmt.Fprint(s.out, details)
	return errors.Join(err, failed)
}
