package supervisor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"codis/migrate/redis"
)

// Release is a product and its version, such as "redis 7.0.15" or "valkey 8.1.1".
type Release string

func (r Release) parse() (product string, v redis.Version) {
	product, number, _ := strings.Cut(string(r), " ")
	v, _ = redis.ParseVersion(number)
	return product, v
}

// Reads reports whether r can load the files and the replication stream of another release. An empty release stands for no data.
func (r Release) Reads(data Release) bool {
	product, version := r.parse()
	dataProduct, dataVersion := data.parse()
	// Redis and Valkey share the data format of Redis 7.2. They diverged from it in Redis 7.4 and Valkey 9.0.
	fork := redis.Version{Major: 7, Minor: 2}
	switch {
	case data == "":
		return true
	case product == dataProduct:
		return !version.OlderSeries(dataVersion)
	case product == "valkey":
		return !fork.OlderSeries(dataVersion)
	}
	return !version.OlderSeries(fork) && dataVersion.Major < 9
}

// HasTimestamps reports whether the release can record the time in its AOF.
func (r Release) HasTimestamps() bool {
	_, version := r.parse()
	return version.Major >= 7
}

// Binary is a server executable.
type Binary struct {
	Path    string
	Release Release
}

// versionLine also matches Valkey 7.2, which prints no product name.
var versionLine = regexp.MustCompile(`(Redis )?[Ss]erver v=(\d+\.\d+\.\d+)`)

// FindBinary locates an executable and queries its version. An empty name searches PATH for both products.
func FindBinary(ctx context.Context, name string) (Binary, error) {
	path, err := lookPath(name)
	if err != nil {
		return Binary{}, fmt.Errorf("%w; install Redis or Valkey, or set --redis-server", err)
	}
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	cmd := exec.CommandContext(ctx, path, "--version")
	cmd.Env, cmd.WaitDelay = environment(), time.Second
	out, err := cmd.CombinedOutput()
	match := versionLine.FindStringSubmatch(string(out))
	if match == nil {
		err = cmp.Or(ctx.Err(), err, errors.New("not a Redis or Valkey server"))
		return Binary{}, fmt.Errorf("%s --version: %w: %s", path, err, lastLines(out))
	}
	b := Binary{Path: path, Release: Release("valkey " + match[2])}
	if match[1] != "" {
		b.Release = Release("redis " + match[2])
	}
	if !b.Release.Reads("redis 6.2.0") {
		return Binary{}, fmt.Errorf("%s is %s, but managed servers require Redis 6.2 or newer, or Valkey", path, b.Release)
	}
	return b, nil
}

// lookPath locates an executable without resolving symbolic links, because Redis selects its mode from the name that it is started
// with.
func lookPath(name string) (string, error) {
	if name == "" {
		for _, name := range []string{"redis-server", "valkey-server"} {
			if path, err := lookPath(name); err == nil {
				return path, nil
			}
		}
		return "", errors.New("neither redis-server nor valkey-server is on PATH")
	}
	path, err := exec.LookPath(name)
	if err != nil {
		return "", err
	}
	return filepath.Abs(path)
}

// environment returns the node's environment without its secrets and its systemd socket.
func environment() []string {
	return slices.DeleteFunc(os.Environ(), func(v string) bool {
		return strings.HasPrefix(v, "CODIS_") || strings.HasPrefix(v, "NOTIFY_SOCKET=")
	})
}
