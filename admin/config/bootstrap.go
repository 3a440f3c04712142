package config

import (
	"fmt"
	"os"
	"path/filepath"
)

// This file keeps a node that has lost its data directory from bootstrapping a second cluster.

// GeneratedHeader starts a config file that codis init or codis join has written.
const GeneratedHeader = "# Written by codis init or codis join. For all options, see codis docs conf.\n"

// Generated reports whether the config file starts with GeneratedHeader.
func (c Config) Generated() bool { return c.generated }

// BootstrapPermit returns the path of the file with which codis init allows one bootstrap. The node cannot record its membership
// beside a generated config file, because the systemd unit makes that directory read-only.
func (c Config) BootstrapPermit() string { return filepath.Join(c.Dir, "bootstrap") }

// memberFile returns the path of the file that records that the node has been a cluster member. The file contains the path of the data
// directory, and is used only if the config file is not Generated.
func (c Config) memberFile() string { return c.file + ".member" }

func (c Config) absoluteDir() string {
	dir, _ := filepath.Abs(c.Dir) // it fails only without a working directory
	return dir
}

// CheckBootstrap returns an error if the node must not bootstrap a cluster even with a new directory, because it has been a member.
func (c Config) CheckBootstrap() error {
	const lost = "%w: this node has belonged to a cluster, and %s has lost its data; "
	if c.generated {
		if _, err := os.Stat(c.BootstrapPermit()); err != nil {
			return fmt.Errorf(lost+"to rejoin, run codis init on a member, and here the codis join line that it prints", ErrInvalid, c.Dir)
		}
	} else if dir, _ := os.ReadFile(c.memberFile()); c.file != "" && string(dir) == c.absoluteDir() {
		return fmt.Errorf(lost+"to rejoin, add the options join and bootstrap-expect to %s; to create another cluster, delete %s", ErrInvalid, c.Dir, c.file, c.memberFile())
	}
	return nil
}

// ForbidBootstrap records that the node has become a member, so that CheckBootstrap fails if it later loses its data directory.
func (c Config) ForbidBootstrap() {
	if c.generated {
		_ = os.Remove(c.BootstrapPermit()) // only the first start has one
	} else if c.file != "" && len(c.Join) == 0 {
		_ = os.WriteFile(c.memberFile(), []byte(c.absoluteDir()), 0o600) // the directory may be read-only
	}
}
