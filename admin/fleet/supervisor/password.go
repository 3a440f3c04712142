package supervisor

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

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
// topology must be current, or the step could be undone.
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
	if err := v.dir.write(loginFile, current); err != nil {
		return err
	}
	accept := append([]string{"ACL", "SETUSER", "default"}, passwordRules(s)...)
	if _, err := c.Do(ctx, accept...); err != nil || s.Rotations.Servers.Overlaps() {
		return err
	}
	shown, err := c.Do(ctx, "CONFIG", "GET", "requirepass")
	if err != nil || len(shown.Array) != 2 || HasRetired(shown.Array[1].Text(), current) {
		return err
	}
	if err := closeForeign(ctx, c, s, s.Groups[m.Group]); err != nil {
		return err
	}
	// Setting requirepass also replaces the user's passwords.
	change := [][]string{{"MULTI"}, {"CONFIG", "SET", "requirepass", acl.Hash(current)}, accept}
	// Without the restart guard, a replica logs in to its master with the server password.
	login, err := c.Do(ctx, "CONFIG", "GET", "masterauth")
	if err != nil {
		return err
	} else if len(login.Array) == 2 && slices.Contains(known, login.Array[1].Text()) {
		change = append(change, []string{"CONFIG", "SET", "masterauth", current})
	}
	replies, err := c.Pipeline(ctx, append(change, []string{"EXEC"})...)
	for _, reply := range replies {
		err = cmp.Or(err, reply.Err())
	}
	return err
}

// namingTime is how long a node's new connection may take to set its name.
const namingTime = 250 * time.Millisecond

// closeForeign closes the default user's connections that do not belong to the cluster, since they may have logged in with a retired
// password. It closes replication links only if one of them leads outside the group, because it cannot tell them apart.
func closeForeign(ctx context.Context, c *resp.Client, s *topology.State, g topology.Group) error {
	before, err := c.Do(ctx, "CLIENT", "LIST")
	if err != nil {
		return err
	}
	time.Sleep(namingTime)
	replies, err := c.Pipeline(ctx, []string{"CLIENT", "LIST"}, []string{"INFO", "replication"})
	if err != nil {
		return err
	}
	unknown := slices.ContainsFunc(redis.ParseFacts("", resp.ParseInfo(replies[1].Text())).Followers, func(addr string) bool {
		return !strings.HasSuffix(addr, ":0") && !slices.ContainsFunc(g.Servers, func(v topology.Server) bool { return v.Addr == addr })
	})
	var kills [][]string
	for line := range strings.Lines(replies[0].Text()) {
		client := redis.ClientFields(line)
		old, link := strings.Contains("\n"+before.Text(), "\nid="+client["id"]+" "), strings.Contains(client["flags"], "S")
		if old && client["user"] == "default" && !strings.Contains(client["flags"], "M") && (unknown || !link) && !belongs(s, client["name"]) {
			kills = append(kills, []string{"CLIENT", "KILL", "ID", client["id"]})
		}
	}
	_, err = c.Pipeline(ctx, kills...)
	return cmp.Or(err, replies[0].Err())
}

// belongs reports whether a connection's name is that of a member node's proxy, listener, probe or migration, or that of a tool.
func belongs(s *topology.State, name string) bool {
	kind, rest, _ := strings.Cut(name, ":")
	for id := range s.Nodes {
		if strings.HasPrefix(rest, id+"@") || strings.HasPrefix(rest, id+":") {
			return kind == "codis" || kind == "listener" || kind == "codis-mover"
		}
	}
	return name == redis.ClientName
}

// HasRetired reports whether a server's requirepass shows that it has completed the rotation to a password. A process that had an
// earlier password gets only the hash, which keeps the password out of CONFIG GET.
func HasRetired(requirepass, password string) bool {
	return requirepass == password || requirepass == acl.Hash(password)
}
