package affinity

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"codis/raftstore/topology"
	"codis/router/acl"
	"codis/router/resp/resptest"
)

// planner plays the leader of a cluster in which no keys have to move.
type planner struct {
	*topology.State
	// scans counts the jobs that scan the servers.
	scans int
}

func newPlanner() *planner {
	s := topology.NewState()
	s.ClusterID, s.Format = "test", topology.StateFormat
	for i := range s.Slots {
		s.Slots[i] = topology.Slot{Phase: topology.PhaseServing, Group: 1}
	}
	return &planner{State: s}
}

func (p *planner) apply(t *testing.T, body topology.Body) {
	t.Helper()
	next, outcome := topology.Apply(p.State, p.Epoch+1, topology.Command{Body: body})
	if outcome.Err() != nil {
		t.Fatalf("%+v: %v", body, outcome.Err())
	}
	p.State = next
}

func (p *planner) serve(t *testing.T, d Demand) error {
	t.Helper()
	for range 5 {
		step, err := Plan(p.State, p.Placement(), d)
		if step == nil || err != nil {
			return err
		}
		if !step.Pinned {
			step.Rule.Slot, _ = p.SlotForRule(1)
			step.Rule.Slot = append(step.Homes, step.Rule.Slot)[0]
		}
		if p.apply(t, topology.RuleAdd{Rule: step.Rule, Replace: true}); step.Rule.Kind != topology.RuleExact {
			p.scans++
		}
	}
	t.Fatalf("demand %+v does not converge: %s", d, p)
	return nil
}

// String lists the rules by slot, without those for exact keys that no longer place any.
func (p *planner) String() string {
	bySlot := map[int][]string{}
	for _, r := range p.Rules {
		text := strings.Join(r.Prefixes, " ")
		if text == "" {
			text = "*"
		} else if r.Kind == topology.RuleObject {
			bySlot[-1-len(bySlot)] = []string{text + strings.Repeat("ID"+r.Separator, len(r.Separator)) + strings.TrimSuffix(" as "+r.Base, " as ")}
			continue
		} else if r.Kind == topology.RuleExact {
			if !slices.ContainsFunc(r.Keys(), func(key string) bool {
				_, by := p.Placement().Locate(*r.DB, []byte(key))
				return by.Name == r.Name
			}) {
				continue
			}
			text = "=" + strings.Join(r.Keys(), ",")
		}
		if r.DB != nil && *r.DB > 0 {
			text = fmt.Sprintf("%d/(%s)", *r.DB, text)
		}
		bySlot[r.Slot] = append(bySlot[r.Slot], text)
	}
	var texts []string
	for _, rules := range bySlot {
		slices.Sort(rules)
		texts = append(texts, strings.Join(rules, " + "))
	}
	slices.Sort(texts)
	return strings.Join(texts, " | ")
}

// useOf parses keys such as a:1 and 2/a:1, which is in database 2.
func useOf(keys ...string) Use {
	u := Use{Kind: topology.AffinityCommand}
	for _, key := range keys {
		db := 0
		if number, name, ok := strings.Cut(key, "/"); ok {
			db, _ = strconv.Atoi(number)
			key = name
		}
		u.Keys = append(u.Keys, Key{DB: db, Name: []byte(key)})
	}
	return u
}

func TestPlan(t *testing.T) {
	// A step is a request, or changes the rules, the user or the limit. A request may end with the reason for its refusal.
	for _, c := range []struct{ name, steps, want string }{
		{"one request gets its keys", "keys 1 2", "=1,2"},
		{"the same request needs nothing more", "keys a:1 a:2, keys a:2 a:1, keys a:1 a:2", "=a:1,a:2"},
		{"a second one joins the rule", "keys a:1 a:2, keys a:2 a:3", "=a:1,a:2 + =a:3"},
		{"the third gets the family", "keys a:1 a:2, keys a:3 a:4, keys a:5 a:6", "a:"},
		{"unrelated requests stay narrow", "keys a b, keys c d, keys 1 2, keys e:1 e:2", "=1,2 | =a,b | =c,d | =e:1,e:2"},
		{"the database is the last resort", "limit 3, keys 1 2, keys 3 4, keys 5 6", "=1,2 | =3,4 | =5,6"},
		{"it follows when exact keys are exhausted", "limit 3, keys 1 2, keys 3 4, keys 5 6, keys 7 8", "*"},
		{"or when they cannot help", "keys {1}a {2}a, keys {3}a {4}a, keys {5}a {6}a", "*"},
		{"a reader gets no database", "limit 1, reader, keys 1 2, keys 3 4 !may only read", "=1,2"},
		{"an object and its parts", "keys user:7 user:7:tags", "user:ID:"},
		{"another separator", "keys cart.7 cart.7.items", "cart.ID."},
		{"parts need a second object", "keys user:7:name user:7:tags", "=user:7:name,user:7:tags"},
		{"which shows that the ID varies", "keys user:7:name user:7:tags, keys user:8:name user:8:tags", "=user:7:name,user:7:tags | user:ID:"},
		{"a version is not an object", "keys v:1:a v:1:b, keys v:1:c v:1:d", "=v:1:a,v:1:b + =v:1:c,v:1:d"},
		{"an ID with several parts", "keys t:1:user:7 t:1:user:7:tags, keys t:1:user:8 t:1:user:8:tags", "=t:1:user:7,t:1:user:7:tags | t:{id}:tags as t:{id}"},
		{"the inner object of a tenant's user", "user t:1:, keys t:1:user:7 t:1:user:7:tags", "t:1:user:ID:"},
		{"named objects", "keys u:ann:a u:ann:b, keys u:bob:a u:bob:b, keys u:eve:a u:eve:b, keys u:joe:a u:joe:b",
			"=u:ann:a,u:ann:b | =u:bob:a,u:bob:b | u:ID:"},
		{"a letter is not a prefix", "keys b1001 p1001, keys b1002 p1002, apart bg:1 bg:2", "=b1001,p1001 | p{hex} as b{id}"},
		{"nor is the start of a word", "keys user7 user7:cart, keys user8 user8:cart, apart users:1 users:2", "=user7,user7:cart | user{hex}:cart as user{id}"},
		{"a word is not an ID among numbers", "keys doc:7 doc:7:rev, apart doc:draft:1 doc:draft:2", "doc:ID:"},
		{"until it varies", "keys u:7 u:7:a, keys u:ann u:ann:a, keys u:bob u:bob:a, keys u:eve u:eve:a, keys u:joe u:joe:a", "=u:ann,u:ann:a | u:ID: as u:"},
		{"patterns follow a deleted separator", "keys u:7 u:7:a, del, keys u:8 u:8:a, keys u:9 u:9:a", "=u:8,u:8:a | u:{id}:a as u:{id}"},
		{"a pattern that ends in an ID is not an object", "listing k:1001", "k:"},
		{"two objects of one rule", "keys u:1 u:1:a, keys u:1 u:2", "u:1: u:1{} u:2: u:2{} | u:ID:"},
		{"several prefixes", "keys user:7 tags:7, keys user:8 tags:8", "=user:7,tags:7 | user: tags:ID: as user:"},
		{"the shortest prefix is the base", "undeclared lock:page:7 page:7", "page: lock:page:ID: as page:"},
		{"a prefix joins an object", "keys user:1 user:1:a, undeclared t:2 user:2", "t:ID: as user: | user:ID:"},
		{"objects merge with all their prefixes", "undeclared a:1 b:1, undeclared c:1 d:1, undeclared a:2 d:2", "a: b:ID: as a: | c: d:ID: as a:"},
		{"a pin takes all prefixes of an object", "undeclared a:1 b:1, undeclared a:2 a:3", "a: b: | a: b:ID: as a:"},
		{"but none of another user", "undeclared a:1 b:1, user a:, keys a:2 a:3 !key patterns", "a: b:ID: as a:"},
		{"an outer object does not separate prefixes", "undeclared t:1:a:5 t:1:b:5, keys t:2 t:2:x", "t:ID:"},
		{"an object joins an earlier exact key", "limit 1, keys u:1:t u:2:t, keys u:1 u:1:t, keys u:2 u:2:t", "=u:1 + =u:1:t,u:2:t + =u:2 | u:ID:"},
		{"without a scan if possible", "keys all web:1, keys web:1 web:1:work", "=all,web:1 + =web:1:work"},
		{"batches of three objects", "batch d:1:a d:1:b, batch d:2:a d:2:b, batch d:3:a d:3:b", "=d:1:a,d:1:b | =d:2:a,d:2:b | d:ID:"},
		{"batches of unlike keys", "batch d:1:a d:1:b, batch d:2:c d:2:d, batch d:2:a d:2:b, batch d:3:e d:3:f", "=d:1:a,d:1:b | =d:2:c,d:2:d | =d:3:e,d:3:f"},
		{"batches leave half of the limit", "limit 2, batch a:1 a:1:x, batch b:1 b:1:x !colocate-max-rules, keys c:1 c:1:x", "a:ID: | c:ID:"},
		{"a tag beyond the user's patterns is refused", "user t:, keys t:{x} t:{y} !key patterns, keys t:{t:x} t:{t:y}", "t:x{} t:y{}"},
		{"a tag in the user's patterns is allowed", "user t:{x} {y}, keys t:{x}1 {y}2", "x{} y{}"},
		{"a tag stands for its keys", "keys x{a}y {b}", "a{} b{}"},
		{"a checked script gets its keys", "script q:1 q:2", "=q:1,q:2"},
		{"its undeclared keys get their family", "undeclared q:1 q:2", "q:"},
		{"an unchecked script gets its family", "warn, script bull:a:x bull:a:y", "bull:a:"},
		{"a script does not start with a database", "warn, script 1 2", "1{} 2{}"},
		{"unchecked undeclared keys may need the database", "warn, undeclared 1 2", "*"},
		{"databases share a slot", "keys a:1 a:2, keys 1/b:1 1/b:2, keys a:1 1/b:1", "1/(=b:1,b:2) + =a:1,a:2"},
		{"a database rule is joined", "warn, undeclared 1 2, keys k 1/k", "* + 1/(=k)"},
		{"an operator's rule is joined", "add jobs:, keys jobs:1 done:1", "=done:1 + jobs:"},
		{"a joined rule keeps its slot", "add jobs:, keys jobs:1 done:1, keys done:1 done:2, keys done:3 done:4", "done: + jobs:"},
		{"operators' rules are not merged", "add a:, add b:, keys a:1 b:1 !separate rules", "a: | b:"},
		{"an operator's rule is not widened", "warn, add a:1, script a:2 a:3", "a:1 | a:2{} a:3{}"},
		{"an operator's rule overrides automatic ones", "keys a:1 a:2, keys a:3 a:4, add a:", "a:"},
		{"a deleted rule does not return", "undeclared a:1 a:2, del, keys b:1 b:2, keys a:1 a:2, keys a:3 a:4, keys a:5 a:6",
			"=a:1,a:2 | =a:3,a:4 | =a:5,a:6 | =b:1,b:2"},
		{"nor do deleted keys", "keys a:1 a:2, del, keys a:1 a:2 !deleted, undeclared a:3 a:4", "a:"},
		{"narrower rules follow a deleted database", "warn, undeclared 1 2, del, undeclared 1 2 !deleted, script a:1 a:2", "a:"},
		{"an operator can add it again", "undeclared a:1 a:2, del, add a:, keys a:1 b:1", "=b:1 + a:"},
		{"a user's patterns clip the family", "warn, user t:42:, script t:42:a t:42:b", "t:42:"},
		{"they also clip a database", "warn, user 1 2, undeclared 11 22", "1 2"},
		{"other patterns allow only the keys", "user, keys a:1 a:2, keys a:3 a:4, keys a:5 a:6, undeclared a:7 a:8 !key patterns", "=a:1,a:2 | =a:3,a:4 | =a:5,a:6"},
		{"a user does not move the keys of others", "warn, script a:1 b:1, user a: c:, script a:1 c:1", "a: b: + c:"},
		{"the number is limited", "limit 2, undeclared a:1 a:2, undeclared b:1 b:2, undeclared c:1 c:2, keys {x} {y} !colocate-max-rules", "=c:1,c:2 | a: | b:"},
	} {
		t.Run(c.name, func(t *testing.T) {
			p, origin := newPlanner(), Origin{}
			for step := range strings.SplitSeq(c.steps, ", ") {
				step, refusal, _ := strings.Cut(step, " !")
				switch args := strings.Fields(step); args[0] {
				case "add":
					slot, _ := p.SlotForRule(1)
					p.apply(t, topology.RuleAdd{Rule: topology.Rule{Name: fmt.Sprint("own", p.Epoch), Prefixes: args[1:], Slot: slot}})
				case "del":
					p.apply(t, topology.RuleDel{Name: p.Rules[0].Name, Decline: true})
				case "apart":
					if useOf(args[1:]...).HasOneTag(p.Placement()) {
						t.Errorf("%s: the rules are %s", step, p)
					}
				case "user":
					origin.Reach = args[1:]
				case "warn":
					p.apply(t, topology.SettingSet{Name: "script-keys", Value: "warn"})
				case "reader":
					origin.ReadOnly = true
				case "limit":
					p.apply(t, topology.SettingSet{Name: "colocate-max-rules", Value: args[1]})
				default:
					use := useOf(args[1:]...)
					if args[0] == "undeclared" || args[0] == "listing" {
						use.Kind, use.Keys[0].Prefix = topology.AffinityScript, args[0] == "listing"
					}
					d := NewDemand(use, origin)
					if d.Script = args[0] != "keys"; args[0] == "batch" {
						d, _ = (&Transaction{keys: use.Keys, caches: true}).BatchDemand(func() Origin { return origin })
					}
					if err := p.serve(t, d); (err == nil) != (refusal == "") || err != nil && !strings.Contains(err.Error(), refusal) {
						t.Fatalf("%s: got %v, want %q; the rules are %s", step, err, refusal, p)
					}
				}
			}
			if got := p.String(); got != c.want {
				t.Errorf("got rules %s, want %s", got, c.want)
			}
		})
	}
}

// The rules for a cluster's second group stay within the key patterns of the users whose traffic was recorded.
func TestRecordedRulesStayWithinReach(t *testing.T) {
	resptest.Long(t)
	var tenants, many []string
	for i := range maxOfKind + 1 {
		name := fmt.Sprintf("t:%c%c:", 'g'+i/20, 'g'+i%20)
		if many = append(many, "~"+name+"* "+name); i < manySiblings {
			tenants = many
		}
	}
	for _, c := range []struct {
		name    string
		uses    []string // the user's patterns and the prefix of the keys
		want    string
		refusal error
	}{
		{"siblings of one user", []string{"~t:* t:a:", "~t:* t:b:", "~t:* t:c:", "~t:* t:d:"}, "t:", nil},
		{"siblings of several users", tenants, "t:gg: | t:gh: | t:gi: | t:gj:", nil},
		{"siblings of an unrestricted user", []string{"~t:a:* t:a:", "~t:b:* t:b:", "~t:c:* t:c:", "~* t:d:"}, "t:", nil},
		{"a pattern without a prefix", []string{"~?:* a:"}, "", errBeyondReach},
		{"more users than the record holds", many, "", errBeyondReach},
	} {
		t.Run(c.name, func(t *testing.T) {
			p, r := newPlanner(), NewRecorder()
			r.SetState(p.State)
			for _, use := range c.uses {
				pattern, prefix, _ := strings.Cut(use, " ")
				user, err := acl.Parse("u", "on nopass +@all "+pattern)
				if err != nil {
					t.Fatal(err)
				}
				for i := range manyAlike {
					r.ObserveWithin(useOf(fmt.Sprint(prefix, 2*i), fmt.Sprint(prefix, 2*i+1)), user)
				}
			}
			var saved Record
			if text, _ := json.Marshal(r.Unsaved()); json.Unmarshal(text, &saved) != nil || len(saved) == 0 {
				t.Fatalf("got record %s", text)
			}
			for _, d := range Recorded(p.State, saved) {
				if err := p.serve(t, d); !errors.Is(err, c.refusal) {
					t.Errorf("%v: got %v, want %v", d.Keys, err, c.refusal)
				}
			}
			if got := p.String(); got != c.want {
				t.Errorf("got rules %s, want %s", got, c.want)
			}
		})
	}
}

// Whatever the requests, they soon all have one slot each, a user's rules stay within its reach, and few jobs scan.
func TestPlanKeepsKeysTogether(t *testing.T) {
	resptest.Long(t)
	shapes := []string{"job:%d", "job:%d:log", "user:n%cx:cart", "%d", "list%d", "{%d}a", "x{tag:%d}", "app:a:%d", "app:b:%d", "1/job:%d", "\xff%d", "a b%d"}
	for seed := range uint64(200) {
		random, p, origin := rand.New(rand.NewPCG(seed, 0)), newPlanner(), Origin{}
		var own []string
		for range 1 + random.IntN(3) {
			own = append(own, shapes[random.IntN(len(shapes))])
		}
		if seed%4 == 0 {
			own, origin.Reach = []string{"app:a:%d", "user:n%cx:cart"}, Reach{"app:a:", "user:n"}
		}
		var served []Use
		for range 200 {
			var keys []string
			for range 2 + random.IntN(2) {
				keys = append(keys, fmt.Sprintf(own[random.IntN(len(own))], 'a'+random.IntN(26)))
			}
			if use := useOf(keys...); use.Slot(p.Placement()) == SeveralSlots {
				if err := p.serve(t, NewDemand(use, origin)); err == nil {
					served = append(served, use)
				} else if !slices.Contains(own, "1/job:%d") {
					t.Fatalf("seed %d: %q: %v; the rules are %s", seed, keys, err, p)
				}
			}
		}
		for _, use := range slices.Repeat(served, 2) { // exact keys may have moved apart to join others
			if err := p.serve(t, NewDemand(use, origin)); err != nil {
				t.Fatalf("seed %d: %v: %v; the rules are %s", seed, use.Keys, err, p)
			}
		}
		for _, use := range served {
			if use.Slot(p.Placement()) == SeveralSlots {
				t.Fatalf("seed %d: %v are in several slots under %s", seed, use.Keys, p)
			}
		}
		for _, r := range p.Rules {
			if slices.ContainsFunc(keysOf(r), func(k topology.KeyPrefix) bool { return !origin.Reach.includes(k.Prefix) }) {
				t.Fatalf("seed %d: rules %s reach beyond %q", seed, p, origin.Reach)
			}
		}
		if p.scans > 12 {
			t.Errorf("seed %d: %q took %d jobs: %s", seed, own, p.scans, p)
		}
	}
}
