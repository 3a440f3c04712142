package stream

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"codis/router/command"
	"codis/router/resp"
)

// catalog queries a server for the keys of commands that are not in the command table.
type catalog struct {
	options resp.ClientOptions
	client  *resp.Client
	specs   map[string]*command.Command
}

// keys returns the keys of a command. A write without keys may have changed any key, as FLUSHALL does, and is an error.
func (c *catalog) keys(ctx context.Context, args [][]byte) (keys [][]byte, err error) {
	name := strings.ToLower(string(args[0]))
	spec, err := c.spec(ctx, name)
	if err == nil && spec.Subs != nil && len(args) > 1 {
		spec, err = c.spec(ctx, name+"|"+strings.ToLower(string(args[1])))
	}
	switch {
	case err != nil:
		return nil, err
	case spec.Flags.Has(command.FlagMovableKeys):
		request := []string{"COMMAND", "GETKEYS"}
		for _, arg := range args {
			request = append(request, string(arg))
		}
		r, err := c.do(ctx, request...)
		if err != nil {
			return nil, err
		}
		for _, key := range r.Array {
			keys = append(keys, key.Str)
		}
	case spec.First > 0:
		last := spec.Last
		if last < 0 {
			last += len(args)
		}
		for i := spec.First; i <= last && i < len(args); i += max(spec.Step, 1) {
			keys = append(keys, args[i])
		}
	}
	if len(keys) == 0 && spec.Flags.Has(command.FlagWrite) {
		return nil, errors.New("it writes without naming a key; avoid it until the copy has finished")
	}
	return keys, nil
}

func (c *catalog) spec(ctx context.Context, name string) (*command.Command, error) {
	if spec, ok := c.specs[name]; ok {
		return spec, nil
	}
	r, err := c.do(ctx, "COMMAND", "INFO", name)
	if err != nil {
		return nil, fmt.Errorf("look up its keys: %w", err)
	}
	described := command.Parse(r)
	if len(described) != 1 {
		return nil, errors.New("COMMAND INFO does not describe it")
	}
	if c.specs == nil {
		c.specs = map[string]*command.Command{}
	}
	c.specs[name] = described[0]
	return c.specs[name], nil
}

// do reconnects if the server has closed the idle connection. It never writes, so SAFETY M2 does not apply.
func (c *catalog) do(ctx context.Context, args ...string) (r resp.Reply, err error) {
	if c.client != nil {
		if r, err = c.client.Do(ctx, args...); err == nil {
			return r, nil
		}
		c.close()
	}
	if c.client, err = resp.Dial(ctx, c.options); err != nil {
		return r, err
	}
	return c.client.Do(ctx, args...)
}

func (c *catalog) close() {
	if c.client != nil {
		_ = c.client.Close()
	}
}
