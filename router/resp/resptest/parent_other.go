//go:build !linux

package resptest

import "syscall"

// dieWithParent does nothing on this system, so children outlive a test that is killed.
func dieWithParent() *syscall.SysProcAttr { return nil }
