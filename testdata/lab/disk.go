package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"codis/admin/demo/child"
	"codis/testdata/lab/launch"
)

// ErrNoMounts means that this process can mount file systems neither as root nor in a user namespace.
var ErrNoMounts = errors.New("nothing may be mounted here, neither as root nor in a user namespace")

// UseSmallDisk puts the data directory of a node that has not started yet on a private tmpfs. The file system belongs to a process of
// the Lab, so it outlives restarts of the node, and leaves no mount behind.
func (n *Node) UseSmallDisk(ctx context.Context, bytes int64) error {
	var reasons []string
	for _, way := range []struct{ create, enter string }{{"--mount", "--mount"}, {"--mount --map-root-user", "--mount --user --preserve-credentials"}} {
		if out, err := exec.CommandContext(ctx, "sh", "-c", "unshare "+way.create+" mount -t tmpfs codis /mnt").CombinedOutput(); err != nil {
			reasons = append(reasons, fmt.Sprintf("unshare %s: %v %s", way.create, err, strings.TrimSpace(string(out))))
			continue
		}
		const mount = `mkdir -p "$1" && mount -t tmpfs -o size=$2,mode=700 codis "$1" && : >"$1.mounted" && exec sleep infinity`
		holder, err := n.lab.Start(child.Spec{Name: "disk of " + n.ID, Path: "unshare", Args: append(strings.Fields(way.create), "sh", "-c", mount, "sh", n.Dir, fmt.Sprint(bytes))})
		if err != nil {
			return err
		}
		n.root = fmt.Sprintf("/proc/%d/root", holder.PID())
		n.Wrapper = append([]string{"nsenter", "--wd=.", "--target", strconv.Itoa(holder.PID())}, strings.Fields(way.enter)...)
		return launch.WaitUntil(ctx, holder, func() error {
			_, err := os.Stat(n.Dir + ".mounted")
			return err
		})
	}
	return fmt.Errorf("%w: %s", ErrNoMounts, strings.Join(reasons, "; "))
}

// Files returns the path under which this process sees the node's data directory. It differs from Dir on a small disk.
func (n *Node) Files() string { return filepath.Join(n.root, n.Dir) }
