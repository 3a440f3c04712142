package stream

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"codis/router/resp"
)

// catalog queries a server for the keys of commands that are not in the command table.
type catalog struct {
	options resp.ClientOptions
	client  *resp.Client
	specs   map[string]keySpec
}

// keySpec is a command's entry in COMMAND INFO.
type keySpec struct {
	first, last, step         int
	write, movable, container bool
}

// keys returns the keys of a command. A write without keys may have changed any key, as FLUSHALL does, and is an error.
func (c *catalog) keys(ctx context.Context, args [][]byte) (keys [][]byte, err error) {
	name := strings.ToLower(string(args[0]))
	spec, err := c.spec(ctx, name)
	if err == nil && spec.container && len(args) > 1 {
		spec, err = c.spec(ctx, name+"|"+strings.ToLower(string(args[1])))
	}
	switch {
	case err != nil:
		return nil, err
	case spec.movable:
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
	case spec.first > 0:
		if spec.last < 0 {
			spec.last += len(args)
		}
		for i := spec.first; i <= spec.last && i < len(args); i += max(spec.step, 1) {
			keys = append(keys, args[i])
		}
	}
	if len(keys) == 0 && spec.write {
		return nil, errors.New("it writes without naming a key; avoid it until the copy has finished")
	}
	return keys, nil
}

func (c *catalog) spec(ctx context.Context, name string) (keySpec, error) {
	if spec, ok := c.specs[name]; ok {
		return spec, nil
	}
	r, err := c.do(ctx, "COMMAND", "INFO", name)
	if err != nil {
		return keySpec{}, fmt.Errorf("look up its keys: %w", err)
	}
	if len(r.Array) != 1 || len(r.Array[0].Array) < 6 {
		return keySpec{}, errors.New("COMMAND INFO does not describe it")
	}
	info := r.Array[0].Array
	flags := info[2].Strings()
	c.specs[name] = keySpec{first: int(info[3].Int), last: int(info[4].Int), step: int(info[5].Int),
		write: slices.Contains(flags, "write"), movable: slices.Contains(flags, "movablekeys"), container: len(info) > 9 && len(info[9].Array) > 0}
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
