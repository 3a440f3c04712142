package rdb

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"codis/router/resp/resptest"
)

// TestServerLoadsAWrittenFile rebuilds a random dataset from DUMP payloads, and compares the digests, which cover TTLs.
func TestServerLoadsAWrittenFile(t *testing.T) {
	t.Parallel()
	s, random := resptest.StartRedis(t, "--enable-debug-command", "yes"), rand.New(rand.NewPCG(1, 2))
	c := s.Client(t)
	version, err := VersionOf(t.Context(), c)
	if err != nil || version == 0 {
		t.Fatal(version, err)
	}
	var file bytes.Buffer
	w := NewWriter(&file, version)
	for i := range 200 {
		db, key, expiry := random.IntN(16), strings.Repeat("\x00", random.IntN(130))+strconv.Itoa(i), []int64{-1, 9e12}[random.IntN(2)]
		commands := [][]string{{"SELECT", strconv.Itoa(db)}, {[]string{"SET", "RPUSH", "SADD"}[i%3], key, strings.Repeat("v", random.IntN(999))}, {"DUMP", key}}
		if expiry >= 0 {
			commands = append(commands, []string{"PEXPIREAT", key, strconv.FormatInt(expiry, 10)})
		}
		replies, err := c.Pipeline(t.Context(), commands...)
		if err != nil {
			t.Fatal(err)
		}
		if err := w.Key(db, []byte(key), replies[2].Str, expiry); err != nil {
			t.Fatal(err)
		}
	}
	want := s.Do(t, "DEBUG", "DIGEST")
	s.Kill()
	if err := errors.Join(w.Close(), os.WriteFile(filepath.Join(s.Dir, "dump.rdb"), file.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
	s.Restart(t)
	if got := s.Do(t, "DEBUG", "DIGEST"); got != want {
		t.Errorf("got digest %s, want %s", got, want)
	}
	resptest.WantError(t, CheckVersion(t.Context(), s.Client(t), 999), ErrVersion, s.Addr)
	if err := CheckVersion(t.Context(), s.Client(t), version-1); err != nil && !IsValkey(version) {
		t.Errorf("an older version: %v", err)
	}
}

// TestCheckDetectsDamage truncates a server's file at every length, and flips a bit in every byte.
func TestCheckDetectsDamage(t *testing.T) {
	t.Parallel()
	s := resptest.StartRedis(t)
	s.Do(t, "RPUSH", "list", "a", "b")
	s.Do(t, "SAVE")
	data := resptest.ReadFile(t, filepath.Join(s.Dir, "dump.rdb"))
	check := func(data []byte) (File, error) { return Check(bytes.NewReader(data), int64(len(data))) }
	if f, err := check(data); err != nil || f != (File{PayloadVersion([]byte(s.Do(t, "DUMP", "list"))), true}) {
		t.Fatalf("got %+v, %v", f, err)
	}
	for i := range data {
		flipped := bytes.Clone(data)
		flipped[i] ^= 1 << (i % 8)
		for _, damaged := range [][]byte{data[:i], flipped} {
			if _, err := check(damaged); !errors.Is(err, ErrDamaged) {
				t.Errorf("%d bytes, damaged at %d: got %v", len(damaged), i, err)
			}
		}
	}
}
