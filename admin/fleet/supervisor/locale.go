package supervisor

import (
	"bytes"
	"cmp"
	"context"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"codis/raftstore/topology"
)

// A server's locale determines the order of SORT ALPHA, and of strings in scripts. It must survive a failover, so it belongs to the group.
// New groups use the C locale, which every machine has. Older ones use their node's, as they always have.

const (
	// cLocaleSuffix ends the IDs of the servers that use the C locale.
	cLocaleSuffix = "-c"
	// cLocaleFormat is the first storage format in which all nodes know cLocaleSuffix.
	cLocaleFormat = topology.RulePatternFormat
	// localeLine starts a comment in redis.conf, which tells the Launcher the locale. Servers before 7.2 have no setting for it.
	localeLine = "#locale"

	cLocale = "LC_ALL=C"
)

// IDSuffix returns the end of the ID for a new server of a group.
func IDSuffix(s *topology.State, group int) string {
	_, exists := s.Groups[group]
	usesC := !exists && s.Format >= cLocaleFormat
	if i := slices.IndexFunc(s.Fleet.Servers, func(m topology.ManagedServer) bool { return m.Group == group && m.Active() }); i >= 0 {
		usesC = strings.HasSuffix(s.Fleet.Servers[i].ID, cLocaleSuffix)
	}
	if usesC {
		return cLocaleSuffix
	}
	return ""
}

// serverEnvironment returns the environment for the server whose config file is in d.
func (d directory) serverEnvironment(executable string) []string {
	if d.settings()[localeLine] == "C" || !d.acceptsLocale(executable) {
		return append(environment(), cLocale)
	}
	return environment()
}

// acceptsLocale reports whether a server can start with this process's locale. Since 7.2, it exits if that is not installed, whereas older
// ones use the C locale. Only the executable can tell, because it may bring its own C library.
func (d directory) acceptsLocale(executable string) bool {
	if name := cmp.Or(os.Getenv("LC_ALL"), os.Getenv("LC_COLLATE"), os.Getenv("LANG"), "C"); name == "C" || name == "POSIX" {
		return true
	}
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	cmd := exec.CommandContext(ctx, executable, "--port", "0") // without a port, it exits before it loads any data
	cmd.Dir, cmd.Env, cmd.WaitDelay = string(d), environment(), time.Second
	out, _ := cmd.CombinedOutput()
	return !bytes.Contains(out, []byte("Failed to configure LOCALE"))
}
