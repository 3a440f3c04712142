package failover

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/resp"
)

// functionsTimeout bounds reading or loading the function libraries of one server.
const functionsTimeout = time.Second

// Functions is the result of GiveFunctions.
type Functions struct {
	// From is the group from which the libraries were read, or 0 if there is no other group.
	From int
	// Loaded lists the missing libraries that were loaded. Different lists libraries whose code differs, and Extra lists those that
	// the source group lacks; these are left unchanged.
	Loaded, Different, Extra []string
}

// GiveFunctions copies missing function libraries from another group to a group's master. FUNCTION LOAD reaches only the groups
// that exist at the time, so a new master lacks earlier libraries.
func GiveFunctions(ctx context.Context, s *topology.State, group int) (Functions, error) {
	g, ok := s.Groups[group]
	if !ok {
		return Functions{}, fmt.Errorf("there is no group %d", group)
	}
	return giveFunctions(ctx, redis.TargetFor(s, group, g.Master), functionSources(s, group))
}

// functionSource is a group from which function libraries can be read.
type functionSource struct {
	group  int
	master redis.Target
}

// functionSources returns all other groups. Those that own slots come first, because they have received every FUNCTION LOAD.
func functionSources(s *topology.State, group int) []functionSource {
	owns := map[int]bool{}
	for _, slot := range s.Slots {
		owns[slot.Group] = true
	}
	ids := slices.DeleteFunc(slices.Sorted(maps.Keys(s.Groups)), func(id int) bool { return id == group })
	slices.SortStableFunc(ids, func(a, b int) int {
		switch {
		case owns[a] == owns[b]:
			return 0
		case owns[a]:
			return -1
		}
		return 1
	})
	sources := make([]functionSource, len(ids))
	for i, id := range ids {
		sources[i] = functionSource{group: id, master: redis.TargetFor(s, id, s.Groups[id].Master)}
	}
	return sources
}

// giveFunctions copies the libraries from the first source that responds.
func giveFunctions(ctx context.Context, to redis.Target, sources []functionSource) (Functions, error) {
	var errs []error
	for _, source := range sources {
		wanted, err := librariesAt(ctx, source.master)
		if err == nil {
			f := Functions{From: source.group}
			return f, f.give(ctx, to, wanted)
		}
		if errs = append(errs, err); ctx.Err() != nil {
			break
		}
	}
	return Functions{}, errors.Join(errs...)
}

// give loads the wanted libraries that a server lacks, and records which others differ.
func (f *Functions) give(ctx context.Context, to redis.Target, wanted map[string]string) error {
	ctx, cancel := context.WithTimeout(ctx, functionsTimeout)
	defer cancel()
	c, err := redis.Dial(ctx, to)
	if err != nil {
		return err
	}
	defer c.Close()
	existing, err := libraries(ctx, c)
	if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(existing)) {
		if code, ok := wanted[name]; !ok {
			f.Extra = append(f.Extra, name)
		} else if code != existing[name] {
			f.Different = append(f.Different, name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(wanted)) {
		if _, ok := existing[name]; ok {
			continue
		}
		if _, err := c.Do(ctx, "FUNCTION", "LOAD", wanted[name]); err != nil {
			return fmt.Errorf("load function library %s: %w", name, redis.Explain(to.Addr, err))
		}
		f.Loaded = append(f.Loaded, name)
	}
	return nil
}

// String returns a one-line summary for the operator, or "" if there is nothing to report.
func (f Functions) String() string {
	var parts []string
	add := func(names []string, format string, args ...any) {
		if len(names) > 0 {
			parts = append(parts, strings.Join(names, ", ")+fmt.Sprintf(format, args...))
		}
	}
	add(f.Loaded, " loaded from group %d", f.From)
	add(f.Different, " kept, although their code differs from that in group %d (FUNCTION LOAD REPLACE updates all groups)", f.From)
	add(f.Extra, " kept, although group %d lacks them (FUNCTION LOAD REPLACE loads them in all groups, FUNCTION DELETE removes them)", f.From)
	if len(parts) == 0 {
		return ""
	}
	return "function libraries: " + strings.Join(parts, "; ")
}

func librariesAt(ctx context.Context, t redis.Target) (map[string]string, error) {
	ctx, cancel := context.WithTimeout(ctx, functionsTimeout)
	defer cancel()
	c, err := redis.Dial(ctx, t)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return libraries(ctx, c)
}

// libraries returns the code of each function library; none for a server that does
// not know FUNCTION, which came with Redis 7.0.
func libraries(ctx context.Context, c *resp.Client) (map[string]string, error) {
	code, err := redis.Libraries(ctx, c.Do)
	if err != nil {
		if err = redis.Explain(c.Addr(), err); errors.Is(err, redis.ErrCommand) {
			return nil, nil
		}
		return nil, err
	}
	return code, nil
}
