package backup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"codis/admin"
	"codis/raftstore/period"
	"codis/raftstore/topology"
	"codis/router/resp"
)

const (
	// leaderLimit is how long a command is repeated while the cluster elects a leader or its node restarts.
	leaderLimit = 30 * time.Second
	// replyLimit is how long a node may take to reply before the next attempt tries another one.
	replyLimit = 75 * time.Second
)

// codeOf returns the error code of a node's reply, or "" if there was no such reply.
func codeOf(err error) topology.Code {
	if refusal, ok := errors.AsType[*resp.ServerError](err); ok {
		return topology.Code(refusal.Code)
	}
	return ""
}

// unsupported reports whether the cluster runs a release that lacks a command.
func unsupported(err error) bool {
	refusal, ok := errors.AsType[*resp.ServerError](err)
	return ok && refusal.Code == "ERR" && strings.Contains(refusal.Text, "unknown")
}

// withOutcome appends text to an error. An error reply is extended in place of being wrapped, because the CLI prints only the reply.
func withOutcome(err error, text string) error {
	if refusal, ok := errors.AsType[*resp.ServerError](err); ok && refusal.Code != "ERR" {
		return &resp.ServerError{Code: refusal.Code, Text: refusal.Text + "; " + text}
	}
	return fmt.Errorf("%w; %s", err, text)
}

// call sends a command to the cluster, waits for a leader if necessary, and decodes the reply into result unless that is nil.
func (c Config) call(ctx context.Context, result any, command ...string) error {
	return c.repeat(ctx, result, command, func(code topology.Code) bool { return code == admin.CodeNoLeader })
}

// retry is like call, but also repeats a command whose outcome is unknown.
func (c Config) retry(ctx context.Context, result any, command ...string) error {
	return c.repeat(ctx, result, command, func(code topology.Code) bool {
		return code == "" || code == admin.CodeNoLeader || code == admin.CodeUnknown || code == "CLUSTERDOWN"
	})
}

func (c Config) repeat(ctx context.Context, result any, command []string, transient func(topology.Code) bool) error {
	for deadline := (time.Time{}); ; {
		attempt, cancel := context.WithTimeout(ctx, replyLimit)
		reply, err := c.Ask(attempt, command...)
		cancel()
		deadline = cmp.Or(deadline, time.Now().Add(leaderLimit))
		if err == nil && result != nil {
			return json.Unmarshal(reply, result)
		}
		if err == nil || !transient(codeOf(err)) || time.Now().After(deadline) {
			return err
		}
		if err := period.Sleep(ctx, slowPoll); err != nil {
			return err
		}
	}
}
