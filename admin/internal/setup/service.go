package setup

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"codis/admin"
)

// shownLines is the number of log lines in the error of a node that does not start.
const shownLines = 5

// usesSystemd reports whether the unit codis.service runs this machine's node.
func (m *machine) usesSystemd(ctx context.Context) bool {
	_, err := os.Stat("/run/systemd/system")
	return m.system() && err == nil && systemctl(ctx, "cat", "codis.service") == nil
}

func systemctl(ctx context.Context, args ...string) error {
	if output, err := exec.CommandContext(ctx, "systemctl", args...).CombinedOutput(); err != nil {
		return fmt.Errorf("systemctl %s: %w: %s", strings.Join(args, " "), err, strings.TrimSpace(string(output)))
	}
	return nil
}

// launch starts the node. The channel receives an error if it fails, until ctx is done.
func (m *machine) launch(ctx context.Context) (failed <-chan error, _ error) {
	failure := make(chan error, 1)
	if !m.usesSystemd(ctx) {
		return failure, m.launchDetached(failure)
	}
	if dir := m.option("dir"); dir != systemDir && !m.hasNode { // see "Other directories" in configuration.md
		dropIn := file{path: "/etc/systemd/system/codis.service.d/dir.conf", mode: 0o644,
			text: fmt.Sprintf("[Service]\nReadWritePaths=%s\n", strings.ReplaceAll(strconv.Quote(dir), "%", "%%"))}
		if err := cmp.Or(os.MkdirAll(filepath.Dir(dropIn.path), 0o755), dropIn.write(nil), systemctl(ctx, "daemon-reload")); err != nil {
			return nil, err
		}
	}
	if err := systemctl(ctx, "enable", "codis"); err != nil {
		return nil, err
	}
	go func() { // ends with ctx, which leaves the unit starting
		if err := systemctl(ctx, "start", "codis"); err != nil && ctx.Err() == nil {
			log, _ := exec.CommandContext(ctx, "journalctl", "--unit", "codis", "--identifier", "codis", "--output", "cat", "--lines", fmt.Sprint(shownLines)).Output()
			if !m.hasNode {
				_ = systemctl(ctx, "stop", "codis") // or it would keep restarting, while the operator corrects the options
			}
			failure <- fmt.Errorf("the node did not start; journalctl -u codis ends with:\n%s", cmp.Or(strings.TrimSpace(string(log)), err.Error()))
		}
	}()
	return failure, nil
}

func (m *machine) logFile() string { return filepath.Join(m.option("dir"), "codis.log") }

// launchDetached starts the node in a session of its own, where it outlives this process.
func (m *machine) launchDetached(failure chan<- error) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	log, err := os.OpenFile(m.logFile(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	before, err := log.Stat()
	if err != nil {
		return err
	}
	cmd := exec.Command(self, "start", "--config", m.path)
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = m.option("dir"), log, log, &syscall.SysProcAttr{Setsid: true}
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "CODIS_") }) // they would override the file
	if m.owner != nil {
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: uint32(m.owner.uid), Gid: uint32(m.owner.gid)}
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	go func() { // ends with the node or with this process
		err := cmd.Wait()
		text, _ := os.ReadFile(m.logFile())
		lines := strings.Split(strings.TrimSpace(string(text[min(before.Size(), int64(len(text))):])), "\n")
		failure <- fmt.Errorf("the node has stopped (%v); %s ends with:\n%s", err, m.logFile(), strings.Join(lines[max(0, len(lines)-shownLines):], "\n"))
	}()
	m.progress(fmt.Sprintf("Started process %d, which logs to %s. Without the systemd unit, run this command again after each reboot.", cmd.Process.Pid, m.logFile()))
	return file{path: filepath.Join(m.option("dir"), "codis.pid"), mode: 0o644, text: fmt.Sprintln(cmd.Process.Pid), writable: true}.write(m.owner)
}

// scheduleBackups gives a new cluster its daily backups.
func (m *machine) scheduleBackups(ctx context.Context) error {
	var all admin.Backups
	if err := m.query(ctx, &all, "CODIS.BACKUPS"); err != nil || all.To != "" {
		return err
	}
	if err := m.query(ctx, new(admin.Notes), "CODIS.CONFIG", "SET", "backup-to", m.backupDir()); err != nil {
		m.progress(fmt.Sprintf("No backups are scheduled: %v", err))
		return nil
	}
	m.progress("The nodes take a backup every day, in turn, into " + m.backupDir() + ". To send them elsewhere, see codis docs backup.")
	return nil
}
