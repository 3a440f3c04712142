package demo

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
)

// janitorScript waits for EOF on its standard input, which arrives even if the parent process is killed.
const janitorScript = `trap '' HUP INT TERM
read -r _
status=0
for servers in "$1"/*/servers; do
	[ ! -d "$servers" ] || "$0" server stop --dir "${servers%/*}" || status=1
done
[ $status = 0 ] || exit 1
[ "$2" = false ] || rm -rf "$1"`

// Janitor stops managed servers, which outlive their nodes, when this process exits for any reason.
type Janitor struct {
	// Codis is the executable, and Dir is the parent of the nodes' directories.
	Codis, Dir string
	// Delete removes Dir once all servers have stopped.
	Delete bool

	cmd   *exec.Cmd
	input io.Closer
}

func (j *Janitor) logPath() string { return filepath.Join(j.Dir, "janitor.log") }

// Start starts the janitor process. It first waits for any janitor of an earlier run to exit, because that one would stop this
// run's servers.
func (j *Janitor) Start() error {
	log, err := os.OpenFile(j.logPath(), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close() // the child keeps the lock
	if err := syscall.Flock(int(log.Fd()), syscall.LOCK_EX); err != nil {
		return fmt.Errorf("lock %s: %w", log.Name(), err)
	}
	j.cmd = exec.Command("/bin/sh", "-c", janitorScript, j.Codis, j.Dir, fmt.Sprint(j.Delete))
	j.cmd.Env, j.cmd.Stdout, j.cmd.Stderr = environment(), log, log
	j.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if j.input, err = j.cmd.StdinPipe(); err != nil {
		return err
	}
	return j.cmd.Start()
}

// Close stops the servers and waits for them.
func (j *Janitor) Close() error {
	j.input.Close()
	if err := j.cmd.Wait(); err != nil {
		return fmt.Errorf("stop the Redis servers: %w; see %s, and run codis server stop --dir for each node", err, j.logPath())
	}
	return nil
}
