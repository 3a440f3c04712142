package child

import "syscall"

// attributes gives a child its own process group, so that Ctrl-C reaches only the parent, which stops its children in order. The
// kernel also kills the child if the parent dies.
func attributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}
