package router

import (
	"context"
	"crypto/sha1"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync"

	"codis/router/command"
	"codis/router/internal/routing"
	"codis/router/internal/scripts"
	"codis/router/resp"
)

// scriptLoader makes sure that a server has a script before a loop's client runs it there.
type scriptLoader struct {
	l         *loop
	evaluated scripts.Seen
	// called holds the scripts that this loop has passed to Cache.Share.
	called scripts.Loaded
}

// ensureLoaded sends SCRIPT LOAD if the script is cached on this node and the server may lack it.
func (sl *scriptLoader) ensureLoaded(b *backend, sha []byte) {
	if b.scripts.Has(&sl.l.r.scripts, sha) {
		return
	}
	if text := sl.l.r.scripts.Text(string(sha)); text != nil {
		b.scripts.Add(&sl.l.r.scripts, string(sha))
		b.sendInternal(string(resp.AppendCommandStrings(nil, "SCRIPT", "LOAD", string(text))))
	}
}

// loadQueried loads the scripts that SCRIPT EXISTS asks about. A server lacks a script that it has only run in a wrapper.
func (sl *scriptLoader) loadQueried(b *backend, cmd *command.Command, args [][]byte) {
	if cmd.Name == "script|exists" {
		for _, sha := range args[2:] {
			sl.ensureLoaded(b, sha)
		}
	}
}

// share caches the script of SCRIPT LOAD, or clears all nodes' caches for SCRIPT FLUSH. It also sends the command to
// the replicas, without waiting. It returns false if the session must wait for the other nodes first.
func (sl *scriptLoader) share(s *session, cmd *command.Command, args [][]byte, frame []byte) (ready bool) {
	switch cmd.Name {
	case "script|load":
		sl.l.r.scripts.AddLoaded(args[2])
	case "script|flush":
		if sl.l.r.cfg.AskNodes != nil && !s.hasDone(queryForget) {
			at := strconv.FormatInt(sl.l.r.scripts.BeginFlush(), 10)
			sl.queryNodes(func([]byte) bool { return false }, s.awaitStep(queryForget), queryForget, at)
			return false
		}
		sl.l.r.scripts.Flush()
	default:
		return true
	}
	for _, srv := range sl.l.servers {
		if srv.role != routing.RoleReplica {
			continue
		}
		if b, err := srv.ready(0); err == nil { // on error, the next connection preloads the scripts
			b.sendInternal(string(frame))
		}
	}
	return true
}

// queryNodes queries the other nodes on a goroutine. It calls use for each reply until use returns true, and finally runs the
// callback then on the loop.
func (sl *scriptLoader) queryNodes(use func(reply []byte) (enough bool), then func(), query ...string) {
	l := sl.l
	l.r.spawn(func(ctx context.Context) {
		for reply := range l.r.queryForClient(ctx, l.r.cfg.AskNodes, query...) {
			if use(reply) {
				break
			}
		}
		l.post(then)
	})
}

// find reports whether a script call may be sent now. An unknown script is first requested from the other nodes. Retrying after
// NOSCRIPT would be too late, since the client's later commands would already have run (COMMANDS N1, N2).
func (sl *scriptLoader) find(s *session, b *backend, sha []byte) (found bool) {
	l := sl.l
	if len(sha) != 2*sha1.Size {
		return true // the server reports the error
	}
	if sl.called.Has(&l.r.scripts, sha) && b.scripts.Has(&l.r.scripts, sha) {
		return true
	}
	name := strings.ToLower(string(sha))
	if l.r.scripts.Share(name) {
		sl.called.Add(&l.r.scripts, name)
		return true
	}
	if b.scripts.Has(&l.r.scripts, sha) || l.r.cfg.AskNodes == nil || s.hasDone(name) {
		return true
	}
	learn := func(text []byte) bool {
		if scripts.SHA(text) != name {
			return false
		}
		l.r.scripts.AddEvaluated(text)
		return true
	}
	resume := s.awaitStep(name)
	sl.queryNodes(learn, func() {
		if l.r.scripts.Text(name) != nil || b.state == backendClosed {
			resume()
			return
		}
		// The server may still have the script, loaded by a node that has since left.
		b.request(resp.AppendCommandStrings(nil, "SCRIPT", "EXISTS", name), func(reply []byte) {
			if string(reply) == "*1\r\n:1\r\n" {
				b.scripts.Add(&l.r.scripts, name)
			}
			resume()
		})
	}, queryScript, name)
	return false
}

// kill sends SCRIPT KILL or FUNCTION KILL to all servers that this node uses. It opens new, bare connections, because the shared one is
// blocked and a busy server rejects the usual setup commands.
func (sl *scriptLoader) kill(s *session, cmd *command.Command, args [][]byte) {
	r, request := sl.l.r, []string{string(args[0]), string(args[1])}
	s.inBackground(cmd, func(ctx context.Context) []byte {
		t := r.table.Load()
		var targets []routing.Target
		for i, at := range t.Targets {
			if !slices.Contains(t.Distant, i) {
				targets = append(targets, at)
			}
		}
		replies := make([]string, len(targets))
		var wg sync.WaitGroup
		for i, at := range targets {
			wg.Go(func() { replies[i] = killAt(ctx, r.dialOptions(at), request) })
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

// killAt returns the server's error, or "" if a script was killed.
func killAt(ctx context.Context, opts resp.ClientOptions, args []string) string {
	client, err := resp.Dial(ctx, opts)
	if err != nil {
		return "ERR " + err.Error()
	}
	defer client.Close()
	reply, err := client.Do(ctx, args...)
	if strings.EqualFold(args[0], "function") && strings.HasPrefix(reply.Text(), "BUSY") { // a checked function runs as a script
		_, err = client.Do(ctx, "SCRIPT", "KILL")
	}
	var refusal *resp.ServerError
	switch {
	case err == nil:
		return ""
	case errors.As(err, &refusal):
		return refusal.Text
	}
	return "ERR " + err.Error()
}

// killRank ranks the servers' replies. The client gets the one with the lowest rank.
func killRank(reply string) int {
	switch code, _, _ := strings.Cut(reply, " "); code {
	case "UNKILLABLE":
		return 0
	case "":
		return 1
	case "NOTBUSY":
		return 3
	}
	return 2
}
