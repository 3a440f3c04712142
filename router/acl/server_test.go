package acl

import (
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"

	"codis/router/command"
	"codis/router/resp/resptest"
)

func pick(random *rand.Rand, from ...string) string { return from[random.IntN(len(from))] }

func randomText(random *rand.Rand, longest int, alphabet string) (text string) {
	for range random.IntN(longest + 1) {
		text += pick(random, strings.Split(alphabet, "")...)
	}
	return text
}

func randomRule(random *rand.Rand) string {
	switch random.IntN(8) {
	case 0, 1:
		return pick(random, "~", "%R~", "%W~", "%wr~", "&") + pick(random, "k", "[a-c]", "?", "d*", "[^k]*", "**")
	case 2, 3:
		return pick(random, "+@", "+@", "-@") + pick(random, strings.Fields(`all read write keyspace string hash list set sortedset
			stream geo bitmap hyperloglog pubsub admin fast SLOW blocking dangerous connection transaction`)...)
	case 4, 5:
		return pick(random, "+", "-") + pick(random, "get", "SET\x00x", "select", "select|0", "get|K", "get|", "get|a|b", "client",
			"client|id", "client|x", "xinfo", "object|encoding", "command", "\u212aeys")
	}
	return pick(random, "allkeys", "ALLCHANNELS\x00", "all\u212aeys", "resetkeys", "resetchannels", "allcommands", "%R~*", "%X~a", "~a allkeys",
		">two\u00a0allkeys", ">a allcommands", ">\xff\x00", "")
}

// misread lists the examples for which some servers check ACLs against the wrong keys. Check uses the keys that are actually
// accessed.
var misread = []string{"GEORADIUS k 1 2 3 m COUNT STORE STORE d", "PFMERGE d", "SORT k STORE limit STORE a",
	"XREAD STREAMS a b 0", "XREADGROUP COUNT 1 GROUP g STREAMS STREAMS a >"}

// requests returns an example of each command with keys, and placeholders for the other commands.
func requests(t *testing.T) [][]string {
	examples, err := os.ReadFile("../command/testdata/examples.txt")
	if err != nil {
		t.Fatal(err)
	}
	list := [][]string{{"SELECT", "0"}, {"GET", ""}, {"SET", "k", "v", "get\x00"}, {"PSUBSCRIBE", "d*"}, {"SUBSCRIBE", "k", "a"}}
	for line := range strings.Lines(string(examples)) {
		request, _, _ := strings.Cut(line, "=>")
		if args := strings.Fields(request); len(args) > 0 && line[0] != '#' && !slices.Contains(misread, strings.TrimSpace(request)) {
			list = append(list, args)
		}
	}
	for c := range command.All() {
		if args := strings.Split(c.Name, "|"); !c.HasKeys() && c.Subs == nil {
			list = append(list, append(args, slices.Repeat([]string{"k"}, max(c.Arity, -c.Arity)-len(args))...))
		}
	}
	return list
}

func resolve(request []string) (*command.Command, [][]byte) {
	var args [][]byte
	for _, arg := range request {
		args = append(args, []byte(arg))
	}
	return command.Lookup(args[0]).Resolve(args), args
}

// compare creates generated users on a server, and compares ACL DRYRUN with Check on the stored form of each user.
func compare(t *testing.T, server *resptest.Server, users int, generate func() (rules []string, requests [][]string)) {
	client, outcomes := server.Client(t), map[bool]int{}
	for range users {
		rules, requests := generate()
		_, refused := client.Do(t.Context(), append([]string{"ACL", "SETUSER", "u", "reset"}, rules...)...)
		u, err := Change("u", "", rules)
		if (err == nil) != (refused == nil) {
			t.Fatalf("%q: got error %v, the server has %v", rules, err, refused)
		}
		if err != nil {
			continue
		}
		if u, err = Parse("u", u.Text()); err != nil {
			t.Fatal(err)
		}
		var dryRuns [][]string
		for _, request := range requests {
			dryRuns = append(dryRuns, append([]string{"ACL", "DRYRUN", "u"}, request...))
		}
		replies, err := client.Pipeline(t.Context(), dryRuns...)
		if err != nil {
			t.Fatal(err)
		}
		for i, reply := range replies {
			c, args := resolve(requests[i])
			if reply.Err() != nil || !c.Supported() || c.Family == command.FamilyVector { // the server puts vector sets in no category
				continue
			}
			// DRYRUN does not check SORT's patterns, and versions disagree on WAIT and HGETEX.
			stricter := c.Family == command.FamilyScripting || c.ReadsByPattern(args) || c.Name == "wait" || c.Name == "hgetex" || c.Name == "monitor"
			got, want := u.Check(c, args) == Allowed, reply.Text() == "OK"
			if outcomes[got]++; got != want && (got || !stricter) {
				t.Errorf("%q, %q: allowed is %t, the server says %s", rules, requests[i], got, reply.Text())
			}
		}
	}
	if outcomes[true] < users/2 || outcomes[false] < users/2 {
		t.Errorf("too few comparisons: %v", outcomes)
	}
}

func TestRulesMatchServer(t *testing.T) {
	resptest.Needs(t, 7, 0)
	t.Parallel()
	for name, start := range map[string]func(testing.TB, ...string) *resptest.Server{"default": resptest.StartRedis, "newer": resptest.StartNewer} {
		t.Run(name, func(t *testing.T) {
			random, all := rand.New(rand.NewPCG(1, 2)), requests(t)
			compare(t, start(t), 600, func() ([]string, [][]string) {
				rules := []string{pick(random, "+@all", "-@all")}
				for range random.IntN(9) {
					rules = append(rules, randomRule(random))
				}
				return rules, all
			})
		})
	}
}

func TestPatternsMatchServer(t *testing.T) {
	resptest.Long(t)
	resptest.Needs(t, 7, 0)
	t.Parallel()
	random := rand.New(rand.NewPCG(3, 4))
	compare(t, resptest.StartRedis(t), 3000, func() (rules []string, requests [][]string) {
		for range 30 {
			requests = append(requests, []string{"GET", randomText(random, 2, `abc-]^\`)})
		}
		return []string{"+get", pick(random, "~", "~[", `~[\`) + randomText(random, 5, `ac--*?[]^\`)}, requests
	})
}

// TestBeyondDryRun covers the checks that ACL DRYRUN cannot confirm.
func TestBeyondDryRun(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		rules, request string
		want           Verdict
	}{
		{"+@all ~a*", "SORT a GET\x00 s*", DeniedKey},
		{"+@all ~a*", "SORT_RO a BY nosort by\x00x s*", DeniedKey},
		{"+@all ~a*", "SORT a GET #", DeniedKey},
		{"+@all ~a*", "SORT a BY nosort", Allowed},
		{"+@all ~a* ~get", "SORT a STORE get ALPHA", Allowed},
		{"+@all %R~*", "SORT a GET s*", Allowed},
		{"+@all ~a* %W~*", "SORT a GET s*", DeniedKey},
		{"+@all ~a*", "GEORADIUS a 1 1 1 m STORE a STORE b", DeniedKey},
		{"+@all %W~*", "HGETDEL a FIELDS 1 f", DeniedKey},
		{"+eval|x ~* &*", "EVAL y 0", DeniedCommand},
		{"+@read -scan", "SLOTSSCAN 0 0", DeniedCommand},
		{"+@read", "SLOTSSCAN 0 0", Allowed},
		{"+@read -@keyspace", "SLOTSINFO", DeniedCommand},
		{"+@read", "SLOTSMAPPING", DeniedCommand},
		{"+@read role:read", "SLOTSMAPPING", Allowed},
	} {
		u, err := Parse("u", tt.rules)
		if err != nil {
			t.Fatal(err)
		}
		if got := u.Check(resolve(strings.Fields(tt.request))); got != tt.want {
			t.Errorf("%s, %q: got verdict %d, want %d", tt.rules, tt.request, got, tt.want)
		}
	}
}

func TestRulesAreNeverSplit(t *testing.T) {
	t.Parallel()
	for _, text := range []string{"two\u00a0allkeys", "a allkeys", "a\u0085allkeys", "a\n\x00", "\xff"} {
		u, err := Change("u", "on", []string{">" + text})
		if err != nil || !u.Knows([]byte(text)) || u.Text() != "on #"+Hash(text)+" -@all" {
			t.Errorf("password %q: %+v, %v", text, u, err)
		}
		for _, kind := range []string{"~", "%R~", "&", "+get|"} {
			if _, err := Change("u", "", []string{kind + text}); err == nil {
				t.Errorf("%q was accepted, but cannot be stored", kind+text)
			}
		}
	}
}

func TestExtended(t *testing.T) {
	t.Parallel()
	for rules, want := range map[string]bool{"~a +client|id %RW~b": false, "%R~a": true, "+select|0": true, "+select|0 -select": true} {
		if u, err := Parse("u", rules); err != nil || u.Extended() != want {
			t.Errorf("%s: want %t (error: %v)", rules, want, err)
		}
	}
}

func TestCheckDoesNotAllocate(t *testing.T) {
	u, _ := Parse("u", "+@all %R~x ~k*")
	key := strings.Repeat("k", 100)
	for _, request := range [][]string{{"GET", key}, {"SET", key, "v", "EX", "1"}} {
		c, args := resolve(request)
		if n := testing.AllocsPerRun(100, func() { u.Check(c, args) }); n != 0 {
			t.Errorf("%s: %v allocations", c.Name, n)
		}
	}
}

func TestQuotesAreReplacedWithoutAllowingMore(t *testing.T) {
	t.Parallel()
	random, kept := rand.New(rand.NewPCG(5, 6)), 0
	for range 20000 {
		pattern := randomText(random, 6, `a'"-*?[]^\`)
		rules := withoutQuotes([]string{"~" + pattern})
		if len(rules) == 0 {
			if !strings.Contains(pattern, "[") {
				t.Fatalf("%q was dropped", pattern)
			}
			continue
		}
		kept++
		for range 20 {
			if name := []byte(randomText(random, 3, `a'"-[]^\é`)); matches(pattern, name) != matches(rules[0][1:], name) {
				t.Fatalf("%q and %q disagree on %q", pattern, rules[0], name)
			}
		}
	}
	if kept < 10000 {
		t.Errorf("only %d patterns were kept", kept)
	}
}
