package cli

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"codis/admin"
)

// hexSuffix names the flag that takes a prefix in hexadecimal. A process argument cannot contain a zero byte.
const hexSuffix = "-hex"

// repeated collects the values of a flag. Unlike ucli.StringSlice, it neither splits at commas nor trims spaces.
type repeated []string

func (r *repeated) Set(value string) error {
	*r = append(*r, value)
	return nil
}

func (r *repeated) String() string { return strings.Join(*r, " ") }

func ruleTable(rules []admin.Rule) [][]string {
	table := [][]string{{"NAME", "DB", "SLOT", "GROUP", "STATE", "KEYS", "MEMORY", "PREFIXES", "ADDED BY"}}
	for _, r := range rules {
		var prefixes []string
		for _, p := range r.Prefixes {
			prefixes = append(prefixes, strconv.Quote(p))
		}
		slot := map[string]string{"object": strings.TrimSuffix("by ID before "+string(r.Separator), " before "), "split": "split"}[r.Kind]
		if r.Job != nil {
			r.State += fmt.Sprintf(" (job %d)", *r.Job)
		}
		origin := "an operator"
		if r.Automatic {
			origin = strings.TrimSuffix(fmt.Sprintf("automatic: %s from %s", r.Command, r.Client), " from ")
		}
		table = append(table, []string{r.Name, cmp.Or(optional(r.DB), "all"), cmp.Or(slot, fmt.Sprint(r.Slot)), optional(r.Group), r.State,
			optional(r.Keys), size(r.Bytes), strings.Join(prefixes, " "), origin})
	}
	return table
}

func (s *session) printRuleChanged(c admin.RuleChanged) (err error) {
	if c.RulePlan == nil {
		return s.printJobMade(cmp.Or(c.JobMade, &admin.JobMade{}))
	}
	if len(c.Checks) > 0 {
		err = errors.Join(s.printTable(checkTable(c.Checks)), s.printLines(""))
	}
	outlook := fmt.Sprintf("To migrate: %d keys, %s, %s", c.MoveKeys, size(&c.MoveBytes), time.Duration(c.Seconds)*time.Second)
	if !c.Ready {
		outlook = "The job cannot start while a check fails."
	}
	place := fmt.Sprintf("in slot %d of group %d", c.Slot, c.Group)
	if c.Sharded {
		place = "in all groups"
	}
	return errors.Join(err, s.printLines(fmt.Sprintf("Rule: %d keys, %s, %s", c.Keys, size(&c.Bytes), place), outlook))
}

// printSuggestions writes each reason, followed by its commands.
func (s *session) printSuggestions(list []admin.Suggestion) error {
	if len(list) == 0 {
		return s.printLines("no suggestions")
	}
	var rows [][]string
	for i, one := range list {
		if i == 0 || one.Reason != list[i-1].Reason {
			rows = append(rows, []string{toCLISyntax(one.Reason)})
		}
		if one.Arguments != nil {
			rows = append(rows, []string{verbatim + CommandLine(*one.Arguments)})
		} else if one.Command != "" { // from an older node
			rows = append(rows, []string{verbatim + toCLISyntax(string(one.Command))})
		}
	}
	return s.printRows(rows, false)
}
