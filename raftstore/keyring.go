package raftstore

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"codis/raftstore/peer"
	"codis/raftstore/topology"
)

// oldSecretSuffix is appended to the name of the secret's file for the previous secret, which is stored only during a rotation.
const oldSecretSuffix = ".old"

// keyring holds the cluster secrets that this node accepts. A secret is on disk before the port uses it, so a handshake with a new
// secret proves that the node keeps it across a crash. The table would not do: it is saved asynchronously, and a reset drops it.
type keyring struct {
	*core
	// rejected is the Boottime at which a peer last rejected this node's secrets, or 0.
	rejected atomic.Int64
	// suspected is the Boottime of the first of the recent rejections.
	suspected atomic.Int64
	// secrets holds the newest secret, followed during a rotation by the previous one.
	secrets atomic.Pointer[[]string]

	mu   sync.Mutex // serializes changes, and guards port
	port *peer.Port // nil until it is open
}

func (k *keyring) path() string {
	if k.cfg.SecretFile != "" {
		return k.cfg.SecretFile
	}
	return filepath.Join(k.cfg.Dir, "secret")
}

func (k *keyring) current() []string { return *k.secrets.Load() }

// load chooses between the configured secret and the stored ones. A rotation takes precedence over a configuration that names an
// older secret.
func (k *keyring) load() error {
	configured, configuredGeneration := topology.ReadSecret(k.cfg.Secret)
	k.secrets.Store(&[]string{configured})
	var stored []string
	for _, path := range []string{k.path(), k.path() + oldSecretSuffix} {
		data, err := os.ReadFile(path)
		if errors.Is(err, os.ErrNotExist) {
			break
		} else if err != nil {
			return fmt.Errorf("read the stored cluster secret: %w", err)
		}
		secret, _ := topology.ReadSecret(string(data))
		stored = append(stored, secret)
	}
	if len(stored) > 0 && (generationOf(stored[0]) > configuredGeneration || stored[0] == configured) {
		k.secrets.Store(&stored)
	}
	return nil
}

func generationOf(secret string) int {
	_, generation := topology.ReadSecret(secret)
	return generation
}

// attach makes a port use the secrets from now on.
func (k *keyring) attach(port *peer.Port) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.port = port
	k.installLocked(k.current())
}

func (k *keyring) installLocked(secrets []string) {
	k.secrets.Store(&secrets)
	var keys [][]byte
	for _, secret := range secrets {
		keys = append(keys, []byte(secret))
	}
	if k.port != nil {
		k.port.SetSecrets(keys...)
	}
}

// adopt stores and uses the secret of a rotation, unless this node has a newer one. A node that replays the log therefore never
// accepts a retired secret again.
func (k *keyring) adopt(r topology.Rotation) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	have, want := k.current(), []string{r.New}
	switch {
	case r.New == "" || generationOf(r.New) < generationOf(have[0]):
		return nil
	case r.New == have[0] && r.Overlaps():
		want = have
	case r.Overlaps():
		want = append(want, have[0])
	}
	if stored, _ := os.ReadFile(k.path()); slices.Equal(have, want) && string(stored) == r.New {
		return nil
	}
	if err := k.save(want); err != nil {
		return fmt.Errorf("save the cluster secret in %s: %w", k.path(), err)
	}
	k.installLocked(want)
	return nil
}

// revert returns to the previous secret. It is for a rotation that a site began after another one had taken over.
func (k *keyring) revert() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	have := k.current()
	previous := have[len(have)-1:]
	if err := k.save(previous); err != nil {
		return fmt.Errorf("save the cluster secret in %s: %w", k.path(), err)
	}
	k.installLocked(previous)
	return nil
}

// save writes the files in an order that leaves a valid set of secrets after a crash at any point.
func (k *keyring) save(secrets []string) error {
	path, dir := k.path(), filepath.Dir(k.path())
	if len(secrets) == 1 {
		if err := replaceFile(path, []byte(secrets[0])); err != nil {
			return err
		}
		return errors.Join(os.RemoveAll(path+oldSecretSuffix), syncDir(dir))
	}
	if err := errors.Join(replaceFile(path+oldSecretSuffix, []byte(secrets[1])), syncDir(dir)); err != nil {
		return err
	}
	return errors.Join(replaceFile(path, []byte(secrets[0])), syncDir(dir))
}

// follow is the goroutine that applies the rotations in the table.
func (k *keyring) follow() {
	changed, stop := k.table.subscribe()
	defer stop()
	for adopted := (topology.Rotation{}); ; {
		var again <-chan time.Time
		if r := k.state().Rotations.Cluster; r != adopted {
			if err := k.adopt(r); err != nil {
				k.log.Error("cannot rotate the cluster secret", "error", err)
				again = time.After(k.cfg.RetryMax)
			} else {
				adopted = r
			}
		}
		select {
		case <-changed:
		case <-again:
		case <-k.ctx.Done():
			return
		}
	}
}

// SecretAdvice tells the operator how to give a node the current cluster secret.
const SecretAdvice = "if the cluster secret was rotated without a node, copy the newest file named secret (it has the highest number) from another node's data directory to that node's, and restart it"

// noteRejection records that a peer has rejected the handshake. It logs the remedy once per outage.
func (k *keyring) noteRejection(err error) {
	if !errors.Is(err, peer.ErrRefused) || k.lease.Left(k.now()) > 0 {
		return
	}
	if !k.lockedOut() {
		// A peer that stops during a handshake looks the same, so only a repeated rejection counts.
		if first := k.suspected.Load(); first == 0 || k.now()-first > int64(contactFor) {
			k.suspected.Store(k.now())
			return
		} else if k.now()-first < int64(time.Second) {
			return
		}
		k.log.Error("another node rejects this node's cluster secret; "+SecretAdvice, "error", err)
	}
	k.rejected.Store(k.now())
}

// lockedOut reports whether this node has no lease, and a peer has recently rejected its secrets.
func (k *keyring) lockedOut() bool {
	at := k.rejected.Load()
	return at != 0 && k.now()-at < int64(contactFor) && k.lease.Left(k.now()) <= 0
}

// HasSecret reports whether a cluster secret was configured or obtained with a token.
func (s *Store) HasSecret() bool { return s.keys.current()[0] != "" }

// NextSecret returns a successor of the cluster secret, given the result of rand.Text.
func (s *Store) NextSecret(random string) string {
	return topology.NextSecret(s.keys.current()[0], random)
}

// SecretRetired reports whether a configured secret predates the last rotation.
func (s *Store) SecretRetired(configured string) bool {
	return generationOf(configured) < generationOf(s.keys.current()[0])
}

// ErrOldSecret is returned by CheckSecret for a node that responds, but has not completed a step of the rotation.
var ErrOldSecret = errors.New("it has not stored the change of the secret")

// CheckSecret verifies with a new connection that a node has completed a rotation's current step: it accepts the new secret and,
// once the overlap has ended, no other.
func (s *Store) CheckSecret(ctx context.Context, id string, r topology.Rotation) error {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.PeerTimeout)
	defer cancel()
	c, err := s.peers.dialByID(ctx, id, peer.KindRPC)
	if err != nil {
		return err
	}
	defer c.Close()
	var status peerStatus
	if err := callOn(ctx, c, &status, "STATUS"); err != nil {
		return err
	}
	if !peer.UsesSecret(c, []byte(r.New)) || status.OldSecret && !r.Overlaps() {
		return ErrOldSecret
	}
	return nil
}
