package command

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"codis/router/resp/resptest"
)

var update = flag.Bool("update", false, "rewrite testdata/table.golden")

// TestTable pins the policy of every command in a golden file.
func TestTable(t *testing.T) {
	var out strings.Builder
	for c := range All() {
		fmt.Fprintf(&out, "%-28s %9s %-5s %-16s family=%-13s arity=%-3d key=%d range=%d,%d,%d", c.Name,
			c.Policy, c.Join, c.Local, c.Family, c.Arity, c.Key, c.First, c.Last, c.Step)
		for _, own := range []struct {
			flag Flags
			name string
		}{{FlagWrite, "write"}, {FlagReadonly, "readonly"}, {FlagNoMandatoryKeys, "no_mandatory_keys"},
			{FlagDumpRestore, "DUMP"}, {FlagFlush, "FLUSH"}, {FlagCheck, "CHECK"}} {
			if c.Flags.Has(own.flag) {
				out.WriteString(" " + own.name)
			}
		}
		if c.Text != "" {
			out.WriteString(" | " + c.Text)
		}
		out.WriteByte('\n')
	}
	const path = "testdata/table.golden"
	if *update {
		if err := os.WriteFile(path, []byte(out.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want := resptest.ReadFile(t, path)
	got, lines := strings.Split(out.String(), "\n"), strings.Split(string(want), "\n")
	for i := range min(len(got), len(lines)) {
		if got[i] != lines[i] {
			t.Fatalf("line %d:\n got %s\nwant %s\n(review the change, then run: go test -run TestTable -update)", i+1, got[i], lines[i])
		}
	}
	if len(got) != len(lines) {
		t.Fatalf("%d lines, want %d", len(got), len(lines))
	}
}

// TestEveryDecisionIsUsed catches misspelt names, which would leave the intended command unclassified.
func TestEveryDecisionIsUsed(t *testing.T) {
	names := make(map[string]bool)
	for c := range All() {
		names[c.Name] = true
	}
	for name := range decisions {
		if !names[name] {
			t.Errorf("%s is decided on, and not in the table", name)
		}
	}
	for name := range extractors {
		if !names[name] {
			t.Errorf("%s has an extractor, and is not in the table", name)
		}
	}
}

// TestNothingIsUndecided checks that no command falls back to the generic refusal, which means that it has no decision.
func TestNothingIsUndecided(t *testing.T) {
	for c := range All() {
		if c.Text == "ERR '"+c.Name+"' is not supported by this proxy" {
			t.Errorf("%s has no policy", c.Name)
		}
	}
}

// TestSharedConnectionsStayClean checks that no command that changes, blocks or takes over a connection is forwarded, since many
// clients share each server connection.
func TestSharedConnectionsStayClean(t *testing.T) {
	harmless := []string{ // routed despite their categories
		"xread", "xreadgroup", // the BLOCK option is removed
		"sort", "sort_ro", "restore", "flushall", "flushdb", // dangerous to data, not to the connection
	}
	for c := range All() {
		reaches := c.Supported() && !slices.Contains([]Policy{PolicyLocal, PolicyExec, PolicyWatch, PolicyBlock, PolicyPublish, PolicyScan, PolicyWait}, c.Policy)
		if !reaches || slices.Contains(harmless, c.Name) {
			continue
		}
		for _, category := range []string{"@connection", "@transaction", "@pubsub", "@blocking", "@dangerous", "@admin"} {
			if hasWord(c.info.acl, category) {
				t.Errorf("%s is in %s, and is sent to servers", c.Name, category)
			}
		}
		if c.Flags&(FlagBlocking|FlagPubSub|FlagAdmin) != 0 {
			t.Errorf("%s has the flags %b, and is sent to servers", c.Name, c.Flags)
		}
	}
}

// TestPoliciesAreConsistent checks that each row has the fields that its policy requires.
func TestPoliciesAreConsistent(t *testing.T) {
	locals := make(map[Local]string)
	for c := range All() {
		if c.Subs != nil && c.Name != "command" {
			return // a container's name alone is never executed
		}
		joined := c.Policy == PolicySplit || c.Policy == PolicyBroadcast
		if joined != (c.Join != JoinNone) {
			t.Errorf("%s: policy %v with join %v", c.Name, c.Policy, c.Join)
		}
		if (c.Policy == PolicyLocal) != (c.Local != LocalNone) {
			t.Errorf("%s: policy %v with local %v", c.Name, c.Policy, c.Local)
		}
		if (c.Policy == PolicyRoute || c.Policy == PolicySplit || c.Policy == PolicyWatch || c.Policy == PolicyBlock) != (c.HasKeys() && c.Supported()) {
			t.Errorf("%s: policy %v, has keys: %v", c.Name, c.Policy, c.HasKeys())
		}
		if c.Family == FamilyOther {
			t.Errorf("%s: group %q is no family", c.Name, c.info.group)
		}
		shared := []Local{LocalSubscribe, LocalUnsubscribe, LocalKillScript, LocalUsers, LocalEmptyArray}
		if before := locals[c.Local]; c.Local > LocalCommand && !slices.Contains(shared, c.Local) && before != "" {
			t.Errorf("%s and %s are both %v", before, c.Name, c.Local)
		}
		locals[c.Local] = c.Name
	}
	for l := LocalHelp; int(l) < numLocals; l++ {
		if locals[l] == "" {
			t.Errorf("no command is local %v", l)
		}
	}
}

func TestNames(t *testing.T) {
	for _, test := range []struct {
		got, want string
	}{
		{PolicyRefuse.String(), "refuse"}, {PolicyLocal.String(), "local"}, {Policy(200).String(), "invalid"},
		{JoinMin.String(), "min"}, {LocalSlotsScan.String(), "slotsscan"}, {FamilyCodis.String(), "codis"},
		{Family(NumFamilies).String(), "invalid"},
	} {
		if test.got != test.want {
			t.Errorf("got %s, want %s", test.got, test.want)
		}
	}
	if len(familyNames) != NumFamilies {
		t.Errorf("%d names of %d families", len(familyNames), NumFamilies)
	}
}
