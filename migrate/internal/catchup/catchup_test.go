package catchup

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"codis/raftstore/period"
)

func TestConvergeStopsOrRaisesTheBudget(t *testing.T) {
	const large = 4 * MinBudget
	errKey := errors.New("one key is too busy")
	for name, tc := range map[string]struct {
		costs       []int64 // cost per round; the last repeats, and 0 yields ErrRetry
		took        time.Duration
		blame, want error
		rounds      int
		budget      int64
	}{
		"shrinking rounds":        {[]int64{large, large / 2, MinBudget}, 0, ErrBusy, nil, 3, MinBudget},
		"retries are no stalls":   {append(make([]int64, 3*MaxStalls), 1), 0, ErrBusy, nil, 3*MaxStalls + 1, MinBudget},
		"short stalled rounds":    {[]int64{large}, 0, ErrBusy, nil, MaxStalls + 2, large / 2 * 3},
		"fewer keys would help":   {[]int64{large}, 2 * ShortRound, ErrBusy, ErrBusy, MaxStalls + 2, MinBudget},
		"fewer keys do not help":  {[]int64{large}, 2 * SlowRound, errKey, nil, MaxStalls + 2, large / 2 * 3},
		"beyond the largest size": {[]int64{MaxBudget + 1}, 0, errKey, errKey, MaxStalls + 2, MinBudget},
	} {
		synctest.Test(t, func(t *testing.T) {
			l, rounds := Loop{Budget: MinBudget}, 0
			err := l.Converge(t.Context(), func(ctx context.Context) (Result, error) {
				cost := tc.costs[min(rounds, len(tc.costs)-1)]
				if rounds++; cost == 0 {
					return Result{}, ErrRetry
				}
				return Result{Cost: cost, Blame: tc.blame}, period.Sleep(ctx, tc.took)
			})
			if !errors.Is(err, tc.want) || rounds != tc.rounds || l.Budget != tc.budget {
				t.Errorf("%s: got %v after %d rounds with budget %d, want %v, %d, %d", name, err, rounds, l.Budget, tc.want, tc.rounds, tc.budget)
			}
		})
	}
}
