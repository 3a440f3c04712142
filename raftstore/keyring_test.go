package raftstore

import (
	"os"
	"slices"
	"strings"
	"testing"

	"codis/raftstore/topology"
)

func TestKeyring(t *testing.T) {
	t.Parallel()
	first := topology.NextSecret("hush", strings.Repeat("A", 26))
	second := topology.NextSecret(first, strings.Repeat("B", 26))
	add := func(secret string) topology.Rotation {
		return topology.Rotation{New: secret, Step: topology.RotationAdding}
	}
	retire := func(secret string) topology.Rotation {
		return topology.Rotation{New: secret, Step: topology.RotationRetiring}
	}
	for _, tt := range []struct {
		name, configured string
		steps            []topology.Rotation
		want             []string
	}{
		{"never rotated", "hush", nil, []string{"hush"}},
		{"overlap", "hush", []topology.Rotation{add(first)}, []string{first, "hush"}},
		{"the configuration names a retired secret", "hush", []topology.Rotation{add(first), retire(first)}, []string{first}},
		{"a missed overlap", "hush", []topology.Rotation{retire(first)}, []string{first}},
		{"a second overlap", "hush", []topology.Rotation{add(first), retire(first), add(second)}, []string{second, first}},
		{"replay of the overlap", "hush", []topology.Rotation{add(first), retire(first), add(first)}, []string{first}},
		{"replay of an older rotation", second, []topology.Rotation{add(first), retire(first)}, []string{second}},
		{"a secret saved by an editor", "\ufeff\"" + second + "\"\r\n", nil, []string{second}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			cfg := Config{Dir: t.TempDir(), Secret: tt.configured}
			running := loadKeyring(t, cfg)
			for _, step := range tt.steps {
				if err := running.adopt(step); err != nil {
					t.Fatal(err)
				}
			}
			if got, restarted := running.current(), loadKeyring(t, cfg).current(); !slices.Equal(got, tt.want) || !slices.Equal(restarted, tt.want) {
				t.Errorf("got %q, and %q after a restart, want %q", got, restarted, tt.want)
			}
		})
	}
}

// TestKeyringUsesNoUnsavedSecret checks that a node cannot confirm a secret that it would lose in a crash.
func TestKeyringUsesNoUnsavedSecret(t *testing.T) {
	t.Parallel()
	k := loadKeyring(t, Config{Dir: t.TempDir(), Secret: "hush"})
	if err := os.Mkdir(k.path(), 0o700); err != nil {
		t.Fatal(err)
	}
	err := k.adopt(topology.Rotation{New: topology.NextSecret("hush", strings.Repeat("A", 26)), Step: topology.RotationAdding})
	if got := k.current(); err == nil || !slices.Equal(got, []string{"hush"}) {
		t.Errorf("got %q, %v, want the previous secret and an error", got, err)
	}
}

func loadKeyring(t *testing.T, cfg Config) *keyring {
	t.Helper()
	k := &keyring{core: &core{cfg: cfg}}
	if err := k.load(); err != nil {
		t.Fatal(err)
	}
	return k
}
