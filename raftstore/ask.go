package raftstore

import (
	"context"
	"errors"
	"iter"
	"sync"

	"github.com/tidwall/redcon"
)

// NodeHandler answers a question that another node has put to this one. Each connection
// calls it from one goroutine.
type NodeHandler func(question [][]byte) []byte

// SetNodeHandler sets what answers the questions of other nodes, see AskNodes.
func (s *Store) SetNodeHandler(handler NodeHandler) { s.answers.Store(&handler) }

func (s *Store) serveAsk(_ context.Context, _ redcon.Conn, question [][]byte) (any, error) {
	handler := s.answers.Load()
	switch {
	case len(question) == 0:
		return nil, errArguments
	case handler == nil:
		return nil, errors.New("the node is starting")
	}
	return (*handler)(question), nil
}

// AskNodes puts a question to all other nodes at once, and yields their answers as they
// come. Nodes that do not answer before ctx ends are left out, and so are format 4
// nodes, which take no questions.
func (s *Store) AskNodes(ctx context.Context, question ...string) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		ctx, cancel := context.WithCancel(ctx)
		var asking sync.WaitGroup
		defer asking.Wait()
		defer cancel()
		answers := make(chan []byte)
		missing := 0
		for id := range s.State().Nodes {
			if id == s.self.ID {
				continue
			}
			missing++
			asking.Go(func() {
				answer, err := s.call(ctx, id, append([]string{"ASK"}, question...)...)
				if err != nil {
					answer = nil
				}
				select {
				case answers <- answer:
				case <-ctx.Done():
				}
			})
		}
		for ; missing > 0; missing-- {
			select {
			case answer := <-answers:
				if answer != nil && !yield(answer) {
					return
				}
			case <-ctx.Done():
				return
			}
		}
	}
}
