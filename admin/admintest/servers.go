package admintest

import (
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"sync"

	"codis/migrate/failover"
	"codis/migrate/keyspace"
	"codis/migrate/probe"
	"codis/migrate/redis"
	"codis/raftstore/topology"
)

// Servers simulates Redis servers, keyed by address. Its methods implement the functions of admin.Redis.
type Servers struct {
	mu   sync.Mutex
	List map[string]*Server
	// Copying holds the replicas whose sync never finishes.
	Copying map[string]redis.Replication
	// Functions holds the library that GiveFunctions loads, by group. FunctionsErr, if set, makes GiveFunctions fail.
	Functions    map[int]string
	FunctionsErr error
	// Released records the servers passed to Release, which returns ReleaseErr.
	Released   []string
	ReleaseErr error
	// Following, if set, is called when a server is made a replica.
	Following func()
}

// Server is a simulated Redis server.
type Server struct {
	Password, RunID string
	// Follows is the address of the server's master, or "" if the server is a master.
	Follows string
	// Keys holds the keys that Inspect and InspectKeys report. Slots holds key counts by slot for the fakes of migrate/keyspace,
	// and Reserved holds the reserved keys.
	Keys     []string
	Slots    map[int]int64
	Reserved []keyspace.Reserved
	// KeysErr, if set, makes key scans fail. Entered, if set, is called while each permit is held.
	KeysErr error
	Entered func()
	Health  probe.Health
	// Promoted is the promotion epoch left by another cluster. ForgetErr, if set, makes ForgetPromotion fail.
	Promoted  uint64
	ForgetErr error
	// FollowErr, if set, makes BeginFollow fail.
	FollowErr error
	// Standing is the handover status reported while this server is the old master.
	Standing failover.Standing
}

// NewServers returns masters at 127.0.0.1:7000 to 7005, and 10.0.0.1:6379 to 10.0.0.5:6379.
func NewServers() *Servers {
	s := &Servers{List: map[string]*Server{}}
	for i := range 6 {
		for addr, id := range map[string]string{fmt.Sprintf("127.0.0.1:%d", 7000+i): fmt.Sprint("run", 7000+i), fmt.Sprintf("10.0.0.%d:6379", i): fmt.Sprint("run", i)} {
			s.List[addr] = &Server{RunID: id, Slots: map[int]int64{}, Health: probe.Health{State: probe.StateUp, Replication: redis.Replication{LinkUp: true, Priority: 100}}}
		}
	}
	return s
}

// Fill sets each field of an *admin.Redis to the method of s with the same name.
func (s *Servers) Fill(redis any) {
	fields, methods := reflect.ValueOf(redis).Elem(), reflect.ValueOf(s)
	for i := range fields.NumField() {
		fields.Field(i).Set(methods.MethodByName(fields.Type().Field(i).Name))
	}
}

// Inspect returns a server's simulated identity and role, after checking the password.
func (s *Servers) Inspect(_ context.Context, t redis.Target) (redis.Facts, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	srv := s.List[t.Addr]
	switch {
	case srv == nil:
		return redis.Facts{}, fmt.Errorf("server %s: connection refused; is it running?", t.Addr)
	case srv.Password != t.Auth.Password:
		return redis.Facts{}, fmt.Errorf("server %s: wrong password", t.Addr)
	}
	f := redis.Facts{Addr: t.Addr, Capabilities: redis.Capabilities{Product: "redis", Version: "7.0.15"}, RunID: srv.RunID, Promoted: srv.Promoted, Keys: map[int]int64{0: int64(len(srv.Keys))}}
	f.Role, f.ReplID = redis.RoleMaster, srv.RunID+"-repl"
	if srv.Follows != "" {
		master := s.List[srv.Follows]
		f.Role, f.ReplID, f.MasterAddr, f.MasterRunID, f.MasterRole, f.LinkUp = redis.RoleReplica, master.RunID+"-repl", srv.Follows, master.RunID, redis.RoleMaster, true
	}
	return f, nil
}

// BeginFollow makes a server a replica.
func (s *Servers) BeginFollow(_ context.Context, r failover.FollowRequest) (failover.FollowProgress, error) {
	if s.Following != nil {
		s.Following()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.List[r.Replica.Addr].FollowErr; err != nil {
		return failover.FollowProgress{}, err
	}
	s.List[r.Replica.Addr].Follows = r.Master.Addr
	if c, ok := s.Copying[r.Replica.Addr]; ok {
		return failover.FollowProgress{Replication: c}, nil
	}
	return failover.FollowProgress{Replication: redis.Replication{Role: redis.RoleReplica, LinkUp: true}}, nil
}

// AwaitCopy simulates a sync that never finishes: it blocks until ctx is done.
func (s *Servers) AwaitCopy(ctx context.Context, r failover.FollowRequest) (failover.FollowProgress, error) {
	<-ctx.Done()
	return failover.FollowProgress{Replication: s.Copying[r.Replica.Addr]}, ctx.Err()
}

// Stand reports the status of a handover from an external master.
func (s *Servers) Stand(_ context.Context, q failover.Succession) (failover.Standing, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	standing := s.List[q.Old.Addr].Standing
	standing.Heir.LinkUp = true
	return standing, nil
}

// Succeed promotes the candidate of a handover.
func (s *Servers) Succeed(_ context.Context, q failover.Succession) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.List[q.Heir.Addr].Follows = ""
	return nil
}

// Users returns the clients that are connected directly to a server.
func (s *Servers) Users(_ context.Context, t redis.Target) ([]string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if srv := s.List[t.Addr]; srv != nil {
		return srv.Standing.Users, nil
	}
	return nil, fmt.Errorf("server %s: connection refused", t.Addr)
}

// Release records the server in Released.
func (s *Servers) Release(_ context.Context, t redis.Target) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.Released = append(s.Released, t.Addr)
	return s.ReleaseErr
}

// ForgetPromotion overwrites the promotion epoch left by another cluster.
func (s *Servers) ForgetPromotion(_ context.Context, f failover.Forget) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	srv := s.List[f.Master.Addr]
	if srv.ForgetErr != nil {
		return srv.ForgetErr
	}
	if srv.Promoted == f.Was {
		srv.Promoted = f.Epoch
	}
	return nil
}

// GiveFunctions reports the group's entry in Functions as loaded.
func (s *Servers) GiveFunctions(_ context.Context, _ *topology.State, group int) (f failover.Functions, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if name := s.Functions[group]; name != "" {
		f = failover.Functions{From: 9, Loaded: []string{name}}
	}
	return f, s.FunctionsErr
}

// Health returns simulated probe results.
func (s *Servers) Health() map[string]probe.Health {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := map[string]probe.Health{}
	for addr, srv := range s.List {
		h := srv.Health
		h.Role = redis.RoleMaster
		if srv.Follows != "" {
			h.Role, h.Follows = redis.RoleReplica, srv.Follows
		}
		all[addr] = h
	}
	return all
}

// Measure counts 100 bytes for each key.
func (s *Servers) Measure(_ context.Context, q keyspace.Survey) (keyspace.Load, error) {
	srv := s.List[q.Target.Addr]
	load := keyspace.Load{GroupLoad: topology.GroupLoad{Slots: map[int]topology.SlotLoad{}}}
	for slot, n := range srv.Slots {
		if q.Owns(slot) {
			load.Slots[slot] = topology.SlotLoad{Keys: n, Bytes: 100 * n}
			load.Keys += n
			load.Bytes += 100 * n
		}
	}
	load.Scanned, load.Total = load.Keys, load.Keys
	return load, srv.KeysErr
}

// InspectKeys reports the misplaced and leftover keys in Slots, Keys and Reserved.
func (s *Servers) InspectKeys(_ context.Context, q keyspace.Question) (f keyspace.Findings, err error) {
	srv := s.List[q.Target.Addr]
	add := func(slot int, n int64, example string) {
		f.Keys += n
		switch q.Place(slot) {
		case keyspace.PlaceForeign:
			f.Foreign = keyspace.Count{Keys: f.Foreign.Keys + n, Example: example}
		case keyspace.PlaceUnserved:
			f.Unserved = keyspace.Count{Keys: f.Unserved.Keys + n, Example: example}
		}
	}
	for _, slot := range slices.Sorted(maps.Keys(srv.Slots)) {
		add(slot, srv.Slots[slot], fmt.Sprintf(`"key-of-%d"`, slot))
	}
	for _, key := range srv.Keys {
		add(topology.SlotOf([]byte(key)), 1, fmt.Sprintf("%q", key))
	}
	for _, r := range srv.Reserved {
		switch {
		case q.Beyond(r.Epoch):
			f.Others = append(f.Others, r)
		case q.Over(r.Epoch):
			f.LeftOver = append(f.LeftOver, r)
		}
	}
	return f, srv.KeysErr
}

// DropReserved deletes reserved keys.
func (s *Servers) DropReserved(_ context.Context, t redis.Target, list []keyspace.Reserved) (int64, error) {
	srv := s.List[t.Addr]
	srv.Reserved = slices.DeleteFunc(srv.Reserved, func(r keyspace.Reserved) bool { return slices.Contains(list, r) })
	return int64(len(list)), nil
}

// permitted calls do while holding a permit from g.
func (srv *Server) permitted(g keyspace.Guard, do func(keyspace.Permit)) error {
	permit, err := g.Enter()
	if err != nil {
		return err
	}
	defer g.Leave()
	if srv.Entered != nil {
		srv.Entered()
	}
	do(permit)
	return nil
}

// DropOthers deletes reserved keys of another cluster.
func (s *Servers) DropOthers(_ context.Context, t redis.Target, list []keyspace.Reserved, g keyspace.Guard) (dropped int64, err error) {
	srv := s.List[t.Addr]
	err = srv.permitted(g, func(permit keyspace.Permit) {
		for _, r := range list {
			if permit.Beyond(r.Epoch) {
				srv.Reserved = slices.DeleteFunc(srv.Reserved, func(other keyspace.Reserved) bool { return other == r })
				dropped++
			}
		}
	})
	return dropped, err
}

// DeleteForeign deletes orphaned keys, with one permit per slot.
func (s *Servers) DeleteForeign(_ context.Context, t redis.Target, g keyspace.Guard) (deleted int64, err error) {
	srv := s.List[t.Addr]
	for _, slot := range slices.Sorted(maps.Keys(srv.Slots)) {
		if err := srv.permitted(g, func(permit keyspace.Permit) {
			if permit.Foreign(slot) {
				deleted += srv.Slots[slot]
				delete(srv.Slots, slot)
			}
		}); err != nil {
			return deleted, err
		}
	}
	return deleted, nil
}

// Bring moves orphaned keys to their owners, one slot at a time. It skips slots in which the owner already has keys.
func (s *Servers) Bring(_ context.Context, r keyspace.Rescue) (done keyspace.Rescued, err error) {
	from := s.List[r.Masters[r.From].Target.Addr]
	for _, slot := range slices.Sorted(maps.Keys(from.Slots)) {
		owner := r.Owner(slot)
		if owner == 0 || owner == r.From {
			continue
		}
		dest := s.List[r.Masters[owner].Target.Addr]
		if err := from.permitted(r.Masters[owner].Guard, func(keyspace.Permit) {
			if dest.Slots[slot] > 0 {
				done.Taken = keyspace.Count{Keys: done.Taken.Keys + from.Slots[slot], Example: fmt.Sprintf(`"key-of-%d"`, slot)}
				return
			}
			dest.Slots[slot], done.Home = from.Slots[slot], done.Home+from.Slots[slot]
			delete(from.Slots, slot)
		}); err != nil {
			return done, err
		}
	}
	return done, nil
}
