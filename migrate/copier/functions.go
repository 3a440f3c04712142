package copier

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"codis/migrate/redis"
	"codis/router/resp"
)

// libraries maps the names of function libraries to their source code. Unlike FUNCTION DUMP,
// source code does not depend on the RDB version.
type libraries map[string]string

func listLibraries(ctx context.Context, t redis.Target) (libraries, error) {
	return redis.Libraries(ctx, func(ctx context.Context, args ...string) (resp.Reply, error) { return command(ctx, t, args...) })
}

// sourceLibraries returns the libraries of all source masters.
func (c *Copier) sourceLibraries(ctx context.Context) (libraries, error) {
	all := libraries{}
	for _, addr := range c.from.Masters {
		some, err := listLibraries(ctx, c.from.master(addr))
		var refusal *resp.ServerError
		switch refused := errors.As(err, &refusal); {
		case refused && refusal.UnknownCommand(): // before Redis 7
		case refused && refusal.Code == "NOPERM":
			c.warnf("functions of %s are not copied: %v", addr, refusal)
		case err != nil:
			return nil, err
		}
		for name, code := range some {
			if other, seen := all[name]; seen && other != code {
				return nil, permanentError{fmt.Errorf("function library %q differs between the source's masters; load one version on all of them", name)}
			}
		}
		maps.Copy(all, some)
	}
	return all, nil
}

// checkFunctions fails if the target cannot take the source's libraries.
func (c *Copier) checkFunctions(ctx context.Context) error {
	want, err := c.sourceLibraries(ctx)
	if err != nil || len(want) == 0 {
		return err
	}
	for _, t := range c.to.endpoints() {
		have, err := listLibraries(ctx, t)
		if err != nil {
			return fmt.Errorf("the source has functions, which the target does not accept: %w", err)
		}
		for name, code := range want {
			if other, exists := have[name]; exists && other != code && !c.cfg.Replace {
				return fmt.Errorf("%s: %w: it has a different function library %q", t.Addr, ErrNotEmpty, name)
			}
		}
	}
	return nil
}

// copyFunctions loads the source's libraries, and deletes copied ones that the source has dropped.
func (c *Copier) copyFunctions(ctx context.Context) error {
	want, err := c.sourceLibraries(ctx)
	if err != nil || len(want)+len(c.functions) == 0 {
		return err
	}
	for _, t := range c.to.endpoints() {
		have, err := listLibraries(ctx, t)
		if err != nil {
			return err
		}
		for name := range c.functions {
			if want[name] == "" && have[name] != "" {
				if _, err := command(ctx, t, "FUNCTION", "DELETE", name); err != nil {
					return fmt.Errorf("delete function library %q: %w", name, err)
				}
			}
		}
		for name, code := range want {
			if have[name] != code {
				if _, err := command(ctx, t, "FUNCTION", "LOAD", "REPLACE", code); err != nil {
					return fmt.Errorf("copy function library %q: %w", name, err)
				}
			}
		}
	}
	c.functions = want
	return nil
}
