package warning

import (
	"cmp"
	"fmt"
	"slices"

	"codis/admin/internal/operation"
)

// ErrorRate is the rate at which clients receive one error code.
type ErrorRate struct {
	Code      string  `json:"code" doc:"Error code"`
	Group     *int64  `json:"group" doc:"Group whose servers returned the error; null for errors from the nodes"`
	PerSecond float64 `json:"per_second"`
}

// String returns a short description of the rate.
func (e ErrorRate) String() string {
	who := "the nodes"
	if e.Group != nil {
		who = fmt.Sprint("group ", *e.Group)
	}
	return fmt.Sprintf("%s %s per second from %s", e.Code, perSecond(e.PerSecond), who)
}

func perSecond(rate float64) string {
	if rate < 10 {
		return fmt.Sprintf("%.2g", rate)
	}
	return fmt.Sprintf("%.0f", rate)
}

// SumErrors sums error rates by code and group, highest first.
func SumErrors(lists ...[]ErrorRate) operation.List[ErrorRate] {
	var sum operation.List[ErrorRate]
	for _, e := range slices.Concat(lists...) {
		at := slices.IndexFunc(sum, func(s ErrorRate) bool { return s.Code == e.Code && GroupOrZero(s) == GroupOrZero(e) })
		if at < 0 {
			sum = append(sum, e)
		} else {
			sum[at].PerSecond += e.PerSecond
		}
	}
	slices.SortFunc(sum, func(a, b ErrorRate) int {
		return cmp.Or(cmp.Compare(b.PerSecond, a.PerSecond), cmp.Compare(a.Code, b.Code), cmp.Compare(GroupOrZero(a), GroupOrZero(b)))
	})
	return sum
}

// GroupOrZero returns the error's group, or 0 for an error from the nodes.
func GroupOrZero(e ErrorRate) int64 {
	if e.Group == nil {
		return 0
	}
	return *e.Group
}
