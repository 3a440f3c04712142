//go:build !linux

package child

import "syscall"

// attributes gives a child its own process group, so that Ctrl-C reaches only the parent, which stops its children in order. Only
// Linux can also kill the child when the parent dies.
func attributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true}
}
