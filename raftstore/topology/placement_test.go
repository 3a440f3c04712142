package topology

import (
	"fmt"
	"testing"
)

func TestPlacement(t *testing.T) {
	s := NewState()
	s.Slots[SlotOf([]byte("half:a"))].Group = 2
	s.Rules = []Rule{
		{Name: "jobs", Prefixes: []string{"rq:", "bull:", "z"}, Slot: 1},
		{Name: "celery", DB: new(1), Slot: 2},
		{Name: "local", DB: new(2), Prefixes: []string{"a"}, Slot: 3},
		{Name: "half", Prefixes: []string{"half:"}, Slot: 4, Except: []int{2}},
	}
	const hashed = -1
	for _, test := range []struct {
		db   int
		key  string
		want int
	}{
		{0, "bull:a", 1}, {9, "rq:", 1}, {2, "zz", 1}, {0, "bull", hashed}, {0, "", hashed},
		{0, "lock:{bull:a}", 1}, {0, "bull:{tag}", hashed},
		{1, "bull:a", 2}, {1, "{tag}", 2}, {2, "ab", 3}, {0, "ab", hashed},
		{0, "half:a", hashed}, {0, "half:b", 4},
	} {
		if test.want == hashed {
			test.want = SlotOf([]byte(test.key))
		}
		if got := s.Placement().Slot(test.db, []byte(test.key)); got != test.want {
			t.Errorf("%q in database %d: slot %d, want %d", test.key, test.db, got, test.want)
		}
	}
}

func BenchmarkPlacement(b *testing.B) {
	for _, rules := range []int{0, 100, 1000} {
		s := NewState()
		for i := range rules {
			s.Rules = append(s.Rules, Rule{Prefixes: []string{fmt.Sprintf("app%d:", i)}})
		}
		p, key := s.Placement(), []byte("key:000000012345")
		b.Run(fmt.Sprint(rules), func(b *testing.B) {
			for b.Loop() {
				p.Slot(0, key)
			}
		})
	}
}
