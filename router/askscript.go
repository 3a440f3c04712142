package router

import (
	"context"
	"crypto/sha1"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"codis/router/command"
	"codis/router/internal/routing"
	"codis/router/internal/scripts"
	"codis/router/resp"
)

// What a node asks the others, see Config.AskNodes.
const (
	questionScript = "SCRIPT" // and its SHA1: the text, or nothing
	questionForget = "FORGET" // all scripts
	// questionTimeout bounds how long a client waits for a node that does not answer.
	questionTimeout = time.Second
)

// Answer answers a question of another node. It may be called from every goroutine.
func (r *Router) Answer(question [][]byte) []byte {
	switch {
	case len(question) == 2 && string(question[0]) == questionScript:
		return r.scripts.Text(string(question[1]))
	case string(question[0]) == questionForget:
		r.scripts.Flush()
	case string(question[0]) == questionUsage:
		ctx, cancel := context.WithTimeout(r.ctx, questionTimeout)
		defer cancel()
		answer, _ := json.Marshal(r.usage(ctx)) // it has nothing that JSON lacks
		return answer
	}
	return nil
}

// haveAsked says whether the other nodes were asked for the request at the head of the session's
// input.
func (s *session) haveAsked(question string) bool {
	return s.l.r.cfg.AskNodes == nil || slices.Contains(s.asked, question)
}

// askNodes asks the other nodes, while the session waits. use takes each answer on a goroutine,
// until it returns true. then runs in the loop, and has to lead to goOn.
func (s *session) askNodes(use func(answer []byte) (enough bool), then func(), question ...string) {
	l := s.l
	s.pause |= pauseBackground
	l.r.spawn(func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, questionTimeout)
		defer cancel()
		for answer := range l.r.cfg.AskNodes(ctx, question...) {
			if use(answer) {
				break
			}
		}
		l.post(then)
	})
}

// goOn has the request at the head of the session's input dispatched again.
func (s *session) goOn(asked string) {
	s.asked = append(s.asked, asked)
	s.unpause(pauseBackground)
}

// findScript says whether a request for a script may be sent to srv. If neither this node nor the
// server may know it, the other nodes are asked first: once it has answered NOSCRIPT, the session's
// next requests have run, and inside EXEC those beside it (COMMANDS N1, N2).
func (s *session) findScript(srv *server, cmd *command.Command, sha []byte) (found bool) {
	if len(sha) != 2*sha1.Size {
		return true // the server will say so
	}
	l, name := s.l, strings.ToLower(string(sha))
	b, err := s.connection(srv, cmd)
	if err != nil || b.scripts.Has(&l.r.scripts, sha) || l.r.scripts.Text(name) != nil || s.haveAsked(name) {
		return true
	}
	learn := func(text []byte) bool {
		if scripts.SHA(text) != name {
			return false
		}
		l.r.scripts.AddEvaluated(text)
		return true
	}
	s.askNodes(learn, func() {
		if l.r.scripts.Text(name) != nil || b.state == backendClosed {
			s.goOn(name)
			return
		}
		q := l.newRequest(nil, 0) // the server may still have it from a node that has gone
		q.readonly, q.then = true, func(l *loop, q *request, reply []byte) {
			if string(reply) == "*1\r\n:1\r\n" {
				b.scripts.Add(&l.r.scripts, name)
			}
			l.freeRequest(q)
			s.goOn(name)
		}
		b.send(q, resp.AppendCommandStrings(nil, "SCRIPT", "EXISTS", name))
	}, questionScript, name)
	return false
}

// killScripts answers SCRIPT KILL and FUNCTION KILL: all servers are asked, since a client does
// not know where its script runs. A server that runs one refuses what makes a shared connection,
// and the script's own connection is blocked, so each is asked over a new one.
func (s *session) killScripts(cmd *command.Command, args [][]byte) {
	r, words := s.l.r, []string{string(args[0]), string(args[1])}
	s.inBackground(cmd, func(ctx context.Context) []byte {
		t := r.table.Load()
		replies := make([]string, len(t.Targets))
		var wg sync.WaitGroup
		for i, at := range t.Targets {
			wg.Go(func() { replies[i] = killAt(ctx, at, t.Limits, words) })
		}
		wg.Wait()
		slices.SortStableFunc(replies, func(a, b string) int { return killRank(a) - killRank(b) })
		switch {
		case len(replies) == 0:
			return resp.AppendError(nil, errNoTable.Error())
		case replies[0] == "":
			return []byte(okText)
		}
		return resp.AppendError(nil, replies[0])
	})
}

// killAt returns the server's error, "" if it has killed a script.
func killAt(ctx context.Context, at routing.Target, limits routing.Limits, words []string) string {
	client, err := resp.Dial(ctx, resp.ClientOptions{
		Addr: at.Addr, User: at.User, Password: at.Password, TLS: at.TLS, DialTimeout: limits.DialTimeout, Timeout: limits.BackendTimeout,
	})
	if err != nil {
		return "ERR " + err.Error()
	}
	defer client.Close()
	_, err = client.Do(ctx, words...)
	var refusal *resp.ServerError
	switch {
	case err == nil:
		return ""
	case errors.As(err, &refusal):
		return refusal.Text
	}
	return "ERR " + err.Error()
}

// killRank orders the answers of the servers: the first one is for the client.
func killRank(answer string) int {
	switch code, _, _ := strings.Cut(answer, " "); code {
	case "UNKILLABLE":
		return 0
	case "":
		return 1
	case "NOTBUSY":
		return 3
	}
	return 2
}
