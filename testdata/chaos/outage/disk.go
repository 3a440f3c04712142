package outage

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"codis/admin/demo/child"
	"codis/testdata/lab"
	"codis/testdata/lab/launch"
)

// diskCalls are the system calls with which a node stores its state. Its log and its sockets
// use write, and keep working.
const diskCalls = "pwrite64,fsync,fdatasync,ftruncate,fallocate"

// brokenDisk is an strace process that makes the disk writes of a node fail or hang.
type brokenDisk struct {
	tracer *child.Process
	log    string
}

func breakDisk(ctx context.Context, l *lab.Lab, pid int, f fault) (*brokenDisk, error) {
	effect := "error=ENOSPC"
	if f == stalledDisk {
		effect = "delay_enter=600s"
	}
	tracer, err := l.Start(child.Spec{Name: "strace", Path: "strace", Args: []string{
		"-f", "-p", strconv.Itoa(pid), "-e", "signal=none", "-e", "trace=" + diskCalls, "-e", "inject=" + diskCalls + ":" + effect}})
	if err != nil {
		return nil, err
	}
	d := &brokenDisk{tracer: tracer, log: filepath.Join(l.Dir, "strace.log")}
	if err := launch.WaitUntil(ctx, tracer, func() error { return d.logged(" attached") }); err != nil {
		return nil, fmt.Errorf("disk faults need permission to trace the node (root, or kernel.yama.ptrace_scope=0): %w", err)
	}
	return d, nil
}

// repair lets stalled calls continue. It returns an error if the fault never hit a write.
func (d *brokenDisk) repair() error {
	d.tracer.Kill()
	return d.logged("pwrite64(")
}

func (d *brokenDisk) logged(text string) error {
	log, err := os.ReadFile(d.log)
	if err == nil && !bytes.Contains(log, []byte(text)) {
		err = fmt.Errorf("the disk fault had no effect: %s lacks %q", d.log, text)
	}
	return err
}
