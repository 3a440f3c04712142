package command_test

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"codis/admin/node/internal/nodetest"
	"codis/router/resp/resptest"
)

// onTerminal runs the binary with its standard output on a pseudoterminal of the given width, and returns the output.
func onTerminal(t *testing.T, columns uint16, env []string, args ...string) string {
	t.Helper()
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		resptest.Unavailable(t, "no terminal can be made here: %v", err)
	}
	defer master.Close()
	fd := int(master.Fd())
	number, err := unix.IoctlGetInt(fd, unix.TIOCGPTN)
	if err == nil {
		err = unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0)
	}
	if err == nil {
		err = unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, &unix.Winsize{Row: 24, Col: columns})
	}
	nodetest.Must(t, err)
	slave, err := os.OpenFile(fmt.Sprintf("/dev/pts/%d", number), os.O_RDWR|unix.O_NOCTTY, 0)
	nodetest.Must(t, err)
	cmd := exec.CommandContext(nodetest.Within(t, nodetest.Timeout), nodetest.Binary(t), args...)
	cmd.Stdout, cmd.Env = slave, append([]string{"TERM=xterm"}, env...)
	nodetest.Must(t, cmd.Start())
	slave.Close()
	text, _ := io.ReadAll(master) // returns EIO once the last writer has exited
	if err := cmd.Wait(); err != nil {
		t.Errorf("codis %s: %v", strings.Join(args, " "), err)
	}
	return strings.ReplaceAll(string(text), "\r\n", "\n")
}

// TestTerminalOutput checks that tables fit the terminal, and are colored unless NO_COLOR or TERM disables it.
func TestTerminalOutput(t *testing.T) {
	c := nodetest.NewCluster(t, 1, []string{resptest.StartRedis(t).Addr})
	args := []string{"slots", "--addr", c.Addr(0)}
	const bold = "\x1b[1m"
	nodetest.WantText(t, onTerminal(t, 40, nil, args...), bold+"SLOTS")
	for _, env := range []string{"NO_COLOR=1", "TERM=dumb"} {
		text := onTerminal(t, 40, []string{env}, args...)
		if strings.Contains(text, "\x1b") {
			t.Errorf("%s: colours: %q", env, text)
		}
		for line := range strings.Lines(text) {
			if n := utf8.RuneCountInString(strings.TrimRight(line, "\n")); n > 50 { // the minimum width of six columns
				t.Errorf("%s: a line of %d characters: %q", env, n, line)
			}
		}
		if !strings.Contains(text, "127.0.0…") {
			t.Errorf("%s: no address was cut: %q", env, text)
		}
	}
	if text := onTerminal(t, 200, []string{"NO_COLOR=1"}, args...); strings.Contains(text, "…") {
		t.Errorf("cut although there is room: %q", text)
	}
	if text := onTerminal(t, 80, nil, "slots", "--json", "--addr", c.Addr(0)); strings.Contains(text, "\x1b") {
		t.Errorf("JSON with colours: %q", text)
	}
}
