package outage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"codis/admin"
	"codis/admin/fleet/supervisor"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/testdata/chaos/driver"
	"codis/testdata/lab"
)

// firstSecret is the cluster secret in every node's configuration. Only a machine that loses its disk gets a newer one.
const firstSecret = "chaos"

var forcedRotation = regexp.MustCompile(`^CODIS\.SECRET ROTATE servers FORCE`)

// newestSecret returns the newest cluster secret that any machine has stored.
func (m *managed) newestSecret() string {
	newest, generation := firstSecret, 0
	for _, n := range m.nodes {
		text, _ := os.ReadFile(filepath.Join(n.Dir, "secret")) // absent before the first rotation
		if secret, g := topology.ReadSecret(string(text)); g > generation {
			newest, generation = secret, g
		}
	}
	return newest
}

// beginRotations starts a rotation of both secrets, and returns the server password that is being replaced. It returns "" if the
// binary predates rotations.
func (m *managed) beginRotations(ctx context.Context) (password string, err error) {
	var refusal *resp.ServerError
	if _, err := m.send(ctx, "CODIS.SECRETS"); errors.As(err, &refusal) && strings.Contains(refusal.Text, "unknown CODIS command") {
		return "", nil
	}
	text, err := os.ReadFile(filepath.Join(supervisor.Root(m.nodes[0].Dir), supervisor.PasswordFile))
	return strings.TrimSpace(string(text)), errors.Join(err, m.insist(ctx, "CODIS.SECRET", "ROTATE", "cluster"), m.insist(ctx, "CODIS.SECRET", "ROTATE", "servers"))
}

// auditRotations waits for both rotations to finish, and checks that no server accepts the old password.
func (m *managed) auditRotations(ctx context.Context, old string) []driver.Finding {
	var f admin.Fleet
	if err := poll(ctx, settleTimeout, func() error {
		var all admin.Secrets
		if err := errors.Join(m.query(ctx, &all, "CODIS.SECRETS"), m.query(ctx, &f, "CODIS.SERVERS")); err != nil {
			return err
		}
		if slices.ContainsFunc(all.Rotations, func(r admin.Rotation) bool { return r.Step != admin.Text(topology.RotationDone) }) {
			return fmt.Errorf("a rotation has not finished: %+v", all.Rotations)
		}
		return nil
	}); err != nil {
		return []driver.Finding{driver.Findingf(Stuck, "%v", err)}
	}
	m.rotations++
	check := func() error {
		for _, machine := range f.Machines {
			for _, server := range machine.Servers {
				if c, err := resp.Dial(ctx, resp.ClientOptions{Addr: server.Addr, Password: old}); err == nil {
					c.Close()
					return fmt.Errorf("server %s accepts the password from before the rotation", server.Addr)
				}
			}
		}
		return nil
	}
	err := check()
	if err != nil && m.operator.count(forcedRotation) > 0 { // a machine that was skipped changes its password once its node has a lease
		err = poll(ctx, waitTimeout, check)
	}
	if err != nil {
		return []driver.Finding{driver.Findingf(OldSecret, "%v", err)}
	}
	return nil
}

// loseDisk replaces a machine's disk, and configures it with the current secret, as the manual requires.
func (m *managed) loseDisk(ctx context.Context, n *lab.Node) error {
	if err := errors.Join(lab.PowerOff(n), os.RemoveAll(n.Dir)); err != nil {
		return err
	}
	lab.Sleep(ctx, reactionTime) // lets the other machines store a secret that was just committed
	n.SetFlag("--secret", m.newestSecret())
	return n.Start(ctx)
}
