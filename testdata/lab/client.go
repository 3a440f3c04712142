package lab

import (
	"context"
	"fmt"
	"time"

	"codis/router/resp"
)

// Do sends one command on a new connection. The timeout applies separately to connecting and to the command.
func Do(ctx context.Context, addr string, timeout time.Duration, args ...string) (resp.Reply, error) {
	c, err := resp.Dial(ctx, resp.ClientOptions{Addr: addr, DialTimeout: timeout, Timeout: timeout})
	if err != nil {
		return resp.Reply{}, err
	}
	defer c.Close()
	return c.Do(ctx, args...)
}

// Field returns a value from a reply of alternating names and values.
func Field(row resp.Reply, name string) resp.Reply {
	for i := 0; i+1 < len(row.Array); i += 2 {
		if row.Array[i].Text() == name {
			return row.Array[i+1]
		}
	}
	return resp.Reply{}
}

// Fields converts a reply of alternating names and values to a map. Array values become empty strings.
func Fields(row resp.Reply) map[string]string {
	fields := map[string]string{}
	for i := 0; i+1 < len(row.Array); i += 2 {
		fields[row.Array[i].Text()] = row.Array[i+1].Text()
	}
	return fields
}

// Sleep waits for d. It returns false if ctx is canceled first.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// RunJob sends a node a command that starts a job, and waits until the job is done.
func RunJob(ctx context.Context, addr string, cmd ...string) error {
	const timeout = 5 * time.Minute
	id, err := Do(ctx, addr, timeout, cmd...)
	if err != nil {
		return err
	}
	for {
		reply, err := Do(ctx, addr, timeout, "CODIS.JOB", id.Text(), "WAIT", "60")
		if err != nil {
			return err
		}
		switch fields := Fields(reply); fields["state"] {
		case "done":
			return nil
		case "running":
		default:
			return fmt.Errorf("job %s is %s: %s", id.Text(), fields["state"], fields["reason"])
		}
	}
}
