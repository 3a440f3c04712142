package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"codis/admin/demo/child"
	"codis/router/resp"
	"codis/testdata/lab"
)

// constant is a baseline server that reads each packet with one system call and writes a precomputed reply with another. It polls
// the way codis does, but parses nothing and has no backend, so it shows the best result possible on this machine.
const constant = "constant"

// startConstant starts the baseline server with values of size bytes. It runs as a separate process so that its CPU time can be
// measured.
func (b *bench) startConstant(ctx context.Context, size int) (target, error) {
	port, err := lab.FreePort()
	if err != nil {
		return target{}, err
	}
	path, err := os.Executable()
	if err != nil {
		return target{}, err
	}
	p, err := b.lab.Start(child.Spec{Name: constant, Path: path, Args: []string{"--serve-constant", fmt.Sprint(port), "--constant-size", fmt.Sprint(size)}})
	if err != nil {
		return target{}, err
	}
	return target{name: constant, port: port, proc: p}, lab.WaitListening(ctx, p, lab.Address(port))
}

// serveConstant replies to two-argument requests such as GET with a value of size bytes, and to all other requests with OK. It runs
// until a signal kills the process.
func serveConstant(port, size int) error {
	signal.Reset()
	epoll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return os.NewSyscallError("epoll_create1", err)
	}
	listener, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("socket", err)
	}
	if err := unix.Bind(listener, &unix.SockaddrInet4{Port: port, Addr: [4]byte{127, 0, 0, 1}}); err != nil {
		return os.NewSyscallError("bind", err)
	}
	if err := unix.Listen(listener, unix.SOMAXCONN); err != nil {
		return os.NewSyscallError("listen", err)
	}
	watch := func(fd int) error {
		return os.NewSyscallError("epoll_ctl", unix.EpollCtl(epoll, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(fd)}))
	}
	if err := watch(listener); err != nil {
		return err
	}
	const maxRequests = 64 // maximum number of requests per packet
	value, ok := resp.AppendBulk(nil, make([]byte, size)), []byte("+OK\r\n")
	values, oks := bytes.Repeat(value, maxRequests), bytes.Repeat(ok, maxRequests)
	events, buf := make([]unix.EpollEvent, 256), make([]byte, 64<<10)
	for {
		n, _, errno := syscall.Syscall6(syscall.SYS_EPOLL_PWAIT, uintptr(epoll), uintptr(unsafe.Pointer(&events[0])), uintptr(len(events)), ^uintptr(0), 0, 0)
		if errno == syscall.EINTR {
			continue
		} else if errno != 0 {
			return os.NewSyscallError("epoll_wait", errno)
		}
		for _, e := range events[:n] {
			if int(e.Fd) == listener {
				fd, _, err := unix.Accept4(listener, unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK)
				if err != nil {
					return os.NewSyscallError("accept", err)
				}
				if err := watch(fd); err != nil {
					return err
				}
				continue
			}
			got, _, errno := syscall.RawSyscall(syscall.SYS_READ, uintptr(e.Fd), uintptr(unsafe.Pointer(&buf[0])), uintptr(len(buf)))
			if errno != 0 || got == 0 {
				_ = unix.Close(int(e.Fd))
				continue
			}
			requests := min(bytes.Count(buf[:got], []byte("*")), maxRequests)
			reply := oks[:requests*len(ok)]
			if buf[1] == '2' {
				reply = values[:requests*len(value)]
			}
			// Clients read each reply before sending the next request, so the socket buffer has room.
			_, _, _ = syscall.RawSyscall(syscall.SYS_WRITE, uintptr(e.Fd), uintptr(unsafe.Pointer(&reply[0])), uintptr(len(reply)))
		}
	}
}
