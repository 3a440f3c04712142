package lease

import (
	"errors"
	"testing"
)

// TestStuckMember checks that a member that renews but never acknowledges is refused after its deadline, even if the barrier is
// retried with newer epochs. The barrier completes exactly when the member's last lease expires.
func TestStuckMember(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name    string
		applied uint64
		disk    string
		refusal error
		done    float64
	}{
		{"failed disk", 10, "no space left", ErrDisk, 11},
		{"table not applied", 10, "", ErrBehind, 5 + 11},
		{"router never drains", 1000, "", ErrBehind, 105 + 11},
		{"older version", 0, "", ErrBehind, 105 + 11},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newScene(t, "a")
			r := s.renewal("a", 10)
			r.Applied, r.Disk = tt.applied, tt.disk
			var err error
			for now := 0.0; now <= tt.done; now++ {
				err = errors.Join(s.ledger.Record(at(now), r, s.members["a"]), s.ledger.Grant(at(now), testLease, r, s.members["a"]))
				if got := s.barrier(now, 20+uint64(now)); (got == "done a") != (now == tt.done) {
					t.Fatalf("at %g: %s; want it done at %g", now, got, tt.done)
				}
			}
			if !errors.Is(err, tt.refusal) {
				t.Errorf("last renewal: got %v, want %v", err, tt.refusal)
			}
			// After recovering, the member gets a lease and a fresh deadline for the next barrier.
			s.mustRenew(200, 1000, "a")
			s.wantBarrier(200, 1001, "waits for a has acknowledged only epoch 1000, next 205")
		})
	}
}
