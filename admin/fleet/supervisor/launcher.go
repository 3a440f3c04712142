package supervisor

import (
	"context"
	"os"
	"os/exec"
	"syscall"
)

// Launcher starts, finds and stops server processes. Each is identified by its directory.
type Launcher interface {
	// Find locates an executable and queries its version; see FindBinary.
	Find(ctx context.Context, executable string) (Binary, error)
	// Start starts a server with the redis.conf in dir. The server holds the lock until it exits, and the channel then gets its exit
	// status.
	Start(executable, dir string, lock *os.File) (exit <-chan string, err error)
	// Process reports whether a server runs in dir. pid is 0 while the server is starting or exiting, and if it is not visible.
	Process(dir string) (pid int, running bool)
	// Terminate requests a clean shutdown, and reports whether the server has exited.
	Terminate(dir string) (exited bool, err error)
}

// System is the Launcher of the operating system.
var System Launcher = system{}

type system struct{}

func (system) Find(ctx context.Context, name string) (Binary, error) { return FindBinary(ctx, name) }

func (system) Process(dir string) (int, bool) { return directory(dir).process() }

func (system) Terminate(dir string) (bool, error) { return directory(dir).terminate() }

// Start gives the server its own session, so that signals to the node do not reach it.
func (system) Start(executable, dir string, lock *os.File) (<-chan string, error) {
	d := directory(dir)
	log, err := os.OpenFile(d.path(logFile), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	cmd := exec.Command(executable, d.path(confFile))
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = dir, d.serverEnvironment(executable), log, log
	cmd.ExtraFiles, cmd.SysProcAttr = []*os.File{lock}, &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	exit := make(chan string, 1)
	go func() { // exits with the server, which may outlive the node
		_ = cmd.Wait()
		exit <- cmd.ProcessState.String()
	}()
	return exit, nil
}

func (c Config) launcher() Launcher {
	if c.Launcher == nil {
		return System
	}
	return c.Launcher
}
