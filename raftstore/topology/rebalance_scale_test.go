package topology

import "testing"

func TestScaleRespectsTheData(t *testing.T) {
	const small, giant = 10 << 10, 30 << 20
	withGiant := func(slot int) int64 { return map[bool]int64{false: small, true: giant}[slot == 0] }
	uniform := func(int) int64 { return small }
	for _, tt := range []struct {
		name string
		// before and want hold the slot counts of groups 1 to 3. A plan by size may miss want by 2% of all slots.
		before, want [3]int
		size         func(slot int) int64
		in           ScaleInput
		bySlots      bool
	}{
		{"uniform data", [3]int{512, 512}, [3]int{342, 341, 341}, uniform, ScaleInput{}, true},
		{"no data", [3]int{24, 1000}, [3]int{341, 342, 341}, func(int) int64 { return 0 }, ScaleInput{}, true},
		{"a giant key", [3]int{512, 512}, [3]int{1, 512, 511}, withGiant, ScaleInput{}, false},
		{"a giant key in large servers", [3]int{512, 512}, [3]int{342, 341, 341}, withGiant, ScaleInput{Tolerance: 100 << 20}, true},
		{"nothing but a giant key", [3]int{512, 512}, [3]int{1, 512, 511}, func(slot int) int64 { return withGiant(slot) - small }, ScaleInput{}, false},
		{"after a rebalance by memory", [3]int{1, 1023}, [3]int{1, 512, 511}, withGiant, ScaleInput{}, false},
		{"a group that is full of something else", [3]int{24, 1000}, [3]int{24, 500, 500}, uniform, ScaleInput{Full: []int{1}}, false},
		{"shrinking beside a full group", [3]int{342, 341, 341}, [3]int{342, 682}, uniform, ScaleInput{Full: []int{1}, Remove: []int{3}}, false},
		{"shrinking to a full group", [3]int{342, 341, 341}, [3]int{1024}, uniform, ScaleInput{Full: []int{1}, Remove: []int{2, 3}}, false},
	} {
		s, slot := NewState(), 0
		tt.in.Load = map[int]GroupLoad{}
		for g, count := range tt.before {
			s.Groups[g+1], tt.in.Load[g+1] = Group{ID: g + 1}, GroupLoad{Slots: map[int]SlotLoad{}}
			for range count {
				s.Slots[slot].Group, tt.in.Load[g+1].Slots[slot] = g+1, SlotLoad{Bytes: tt.size(slot)}
				slot++
			}
		}
		moves, bySlots, err := PlanScale(s, tt.in)
		got, wrong := tt.before, err != nil || bySlots != tt.bySlots
		for _, m := range moves {
			got[m.From-1] -= m.End - m.Start + 1
			got[m.To-1] += m.End - m.Start + 1
			wrong = wrong || m.Start == 0
		}
		for g, want := range tt.want {
			wrong = wrong || max(got[g]-want, want-got[g]) > 20 || (bySlots || g == 0) && got[g] != want
		}
		if wrong {
			t.Errorf("%s: got %v, by slots %v, %v; want %v", tt.name, got, bySlots, err, tt.want)
		}
	}
}
