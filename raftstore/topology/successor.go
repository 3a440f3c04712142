package topology

import "fmt"

// RecoveryGap is how far a recovery advances the epoch, at least. The lost nodes may have written later entries, whose indexes the
// Redis servers still hold as fencing epochs. The gap is larger than thirty years' worth of entries.
const RecoveryGap = 1_000_000_000

// IsSuccessorEpoch reports whether a promotion epoch can only have been written by a cluster that a takeover or recovery has made
// from this one, and that no operator has declared lost.
func (s *State) IsSuccessorEpoch(epoch uint64) bool {
	return s.Sites.Primary != "" && epoch > max(s.Epoch+RecoveryGap/2, s.Sites.Dismissed)
}

// Supersede records the evidence that another site has taken over. The leader then grants no lease and changes no server, until the
// nodes have rejoined or a forced SitePromote dismisses the evidence.
type Supersede struct {
	// Server is a master that the successor has promoted at Epoch.
	Server string `json:"server"`
	Epoch  uint64 `json:"epoch"`
}

func (Supersede) typeName() string { return "supersede" }
func (Supersede) since() Format    { return FencingFormat }

func (b Supersede) describe(*State) string {
	return fmt.Sprintf("another site has taken over and promoted %s, so this site stops serving", b.Server)
}

func (b Supersede) apply(s *State, _ Command, _ uint64) *Error {
	if _, _, known := s.FindServer(b.Server); !known || s.Sites.Successor != nil || !s.IsSuccessorEpoch(b.Epoch) {
		return refuse(CodeStale, "epoch %d is no new evidence of a successor", b.Epoch)
	}
	s.Sites.Successor = &b
	return nil
}

// dismissSuccessor ignores all epochs of the successor from now on.
func (s *Sites) dismissSuccessor() {
	if s.Successor != nil {
		s.Dismissed, s.Successor = s.Successor.Epoch+RecoveryGap/2, nil
	}
}
