package supervisor

import (
	"context"
	"errors"
	"slices"

	"codis/migrate/redis"
	"codis/raftstore/topology"
	"codis/router/acl"
	"codis/router/resp"
)

// loginFile holds a password that the running process accepts, if that is no longer the one in its config file. With it, a node that
// has missed a rotation can still log in.
const loginFile = "login"

// passwordRules returns the ACL rules that make the default user accept exactly the current passwords.
func passwordRules(s *topology.State) []string {
	rules := []string{"resetpass"}
	for _, password := range s.ServerPasswords() {
		rules = append(rules, "#"+acl.Hash(password))
	}
	return rules
}

// knownPasswords returns the passwords that the process may have, the most likely one first.
func (v *server) knownPasswords(s *topology.State) []string {
	r := s.Rotations.Servers
	known := []string{s.Fleet.Password, v.dir.read(loginFile), v.dir.settings()["requirepass"], r.New, r.Old}
	return slices.Compact(slices.DeleteFunc(known, func(password string) bool { return password == "" }))
}

// login connects to the server with whichever of its known passwords it accepts.
func (v *server) login(ctx context.Context, s *topology.State, t redis.Target) (c *resp.Client, err error) {
	for _, t.Auth.Password = range v.knownPasswords(s) {
		if c, err = redis.Dial(ctx, t); !errors.Is(err, redis.ErrAuth) {
			break
		}
	}
	return c, err
}

// rotatePassword applies the current step of a rotation to the running process, and reports whether that must be retried. The
// topology must be current, or the step could be undone. Redis keeps its authenticated connections.
func (v *server) rotatePassword(ctx context.Context, s *topology.State, m topology.ManagedServer) (retry bool) {
	stamp := passwordStamp(s)
	if stamp == v.passwords || v.PID == 0 {
		return false
	}
	// After a quorum recovery, the process may have the password of a rotation that the topology has lost.
	if s.Rotations.Servers.Step != "" || len(v.knownPasswords(s)) > 1 {
		if err := v.setPasswords(ctx, s, m); err != nil {
			v.log.Debug("cannot change the server's password yet", "error", err) // the leader reports a rotation that waits
			return true
		}
	}
	v.passwords = stamp
	return false
}

// passwordStamp returns a value that changes with each step of a rotation.
func passwordStamp(s *topology.State) string {
	return s.Fleet.Password + " " + s.Rotations.Servers.New + " " + string(s.Rotations.Servers.Step)
}

func (v *server) setPasswords(ctx context.Context, s *topology.State, m topology.ManagedServer) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	c, err := v.login(ctx, s, v.localTarget(s, m))
	if err != nil {
		return err
	}
	defer c.Close()
	known, current := v.knownPasswords(s), s.Fleet.Password
	// Add the current password and record it before removing any other, so that a crash never locks this node out.
	if _, err := c.Do(ctx, "ACL", "SETUSER", "default", "#"+acl.Hash(current)); err != nil {
		return err
	}
	// Without the restart guard, a replica logs in to its master with this password.
	replicaLogin, err := c.Do(ctx, "CONFIG", "GET", "masterauth")
	if err == nil && len(replicaLogin.Array) == 2 && slices.Contains(known, replicaLogin.Array[1].Text()) {
		_, err = c.Do(ctx, "CONFIG", "SET", "masterauth", current)
	}
	if err != nil {
		return err
	}
	if err := v.dir.write(loginFile, current); err != nil {
		return err
	}
	if !s.Rotations.Servers.Overlaps() { // keeps the retired password out of CONFIG GET and CONFIG REWRITE
		if _, err := c.Do(ctx, "CONFIG", "SET", "requirepass", current); err != nil {
			return err
		}
	}
	_, err = c.Do(ctx, append([]string{"ACL", "SETUSER", "default"}, passwordRules(s)...)...)
	return err
}
