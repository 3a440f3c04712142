package poll

import (
	"encoding/binary"
	"os"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// poller wraps epoll. An event carries the connection's slot in Fd and its generation in Pad. The generation identifies stale
// events after a slot is reused.
type poller struct {
	epoll, event int
	generation   int32

	// parked is a duplicate of epoll that is registered with Go's netpoller. It is nil while the loop is busy, because every
	// event would also wake the netpoller's thread.
	parked *os.File
	// tryWait polls without blocking. parkedConn retries it through Go's netpoller until there are events.
	tryWait    func(fd uintptr) bool
	parkedConn syscall.RawConn
	// ready and err are the results of tryWait.
	ready int
	err   error
	// windowEvents counts the events since windowStart.
	windowStart  time.Time
	windowEvents int
	// keepsProcessor is set while wait bypasses the scheduler.
	keepsProcessor bool
}

// event is one ready descriptor.
type event struct{ unix.EpollEvent }

// wakeSlot is the slot of the descriptor that wakes the loop.
const wakeSlot = -1

func openPoller() (poller, error) {
	epoll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return poller{}, os.NewSyscallError("epoll_create1", err)
	}
	wake, err := unix.Eventfd(0, unix.EFD_NONBLOCK|unix.EFD_CLOEXEC)
	if err != nil {
		_ = unix.Close(epoll)
		return poller{}, os.NewSyscallError("eventfd", err)
	}
	p := poller{epoll: epoll, event: wake}
	// Edge-triggered: the counter need not be read back.
	e := unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLET, Fd: wakeSlot}
	if err := unix.EpollCtl(epoll, unix.EPOLL_CTL_ADD, wake, &e); err != nil {
		p.close()
		return poller{}, os.NewSyscallError("epoll_ctl", err)
	}
	return p, nil
}

func (p *poller) close() {
	p.stopParking()
	_ = unix.Close(p.event)
	_ = unix.Close(p.epoll)
}

// A loop is busy if its events were less than busyGap apart on average during the last loadWindow, or ownBusyGap if it has its own processor.
const (
	busyGap    = 250 * time.Microsecond
	ownBusyGap = time.Millisecond
	loadWindow = 20 * time.Millisecond
)

// wait blocks until a descriptor is ready. events must be the same slice in every call.
//
// A busy loop blocks in epoll_wait, which takes the fewest system calls. Otherwise it parks in Go's netpoller: every return
// from a long system call wakes the runtime's sysmon thread, which then polls every 20 µs and costs more than the requests.
// A loop with its own processor avoids that by not telling the scheduler. The runtime's preemption signal interrupts the call.
func (p *poller) wait(events []event, mode waitMode) (int, error) {
	if elapsed := time.Since(p.windowStart); elapsed >= loadWindow {
		gap := elapsed / time.Duration(max(p.windowEvents, 1))
		if p.keepsProcessor = mode.ownProcessor && gap < ownBusyGap && !mode.lowLatency; p.keepsProcessor || mode.lowLatency || gap < busyGap {
			p.stopParking()
		} else if p.parked == nil {
			p.startParking(events)
		}
		p.windowStart, p.windowEvents = time.Now(), 0
	}
	if p.keepsProcessor {
		p.ready, p.err = waitResult(syscall.RawSyscall6(syscall.SYS_EPOLL_PWAIT, uintptr(p.epoll),
			uintptr(unsafe.Pointer(&events[0])), uintptr(len(events)), uintptr(loadWindow.Milliseconds()), 0, 0))
	} else if p.parked == nil || p.parkedConn.Read(p.tryWait) != nil {
		p.ready, p.err = waitResult(syscall.Syscall6(syscall.SYS_EPOLL_PWAIT, uintptr(p.epoll),
			uintptr(unsafe.Pointer(&events[0])), uintptr(len(events)), ^uintptr(0), 0, 0))
	}
	p.windowEvents += p.ready
	return p.ready, p.err
}

// startParking registers the poller with Go's netpoller. If that fails, wait keeps blocking in epoll_wait.
func (p *poller) startParking(events []event) {
	fd, err := dupCloseOnExec(p.epoll)
	if err != nil {
		return
	}
	_ = unix.SetNonblock(fd, true) // NewFile registers only non-blocking descriptors
	p.parked = os.NewFile(uintptr(fd), "epoll")
	p.parkedConn, _ = p.parked.SyscallConn() // fails only for a nil file
	p.tryWait = func(fd uintptr) bool {
		p.ready, p.err = waitResult(syscall.RawSyscall6(syscall.SYS_EPOLL_PWAIT, fd,
			uintptr(unsafe.Pointer(&events[0])), uintptr(len(events)), 0, 0, 0))
		return p.ready > 0 || p.err != nil
	}
}

func (p *poller) stopParking() {
	if p.parked != nil {
		_ = p.parked.Close()
		p.parked = nil
	}
}

func waitResult(n, _ uintptr, errno syscall.Errno) (int, error) {
	switch errno {
	case 0:
		return int(n), nil
	case syscall.EINTR:
		return 0, nil
	}
	return 0, os.NewSyscallError("epoll_wait", errno)
}

func (p *poller) wake() {
	var one [8]byte
	binary.NativeEndian.PutUint64(one[:], 1)
	// EAGAIN means that the counter is full, so the loop is going to wake up anyway.
	_, _ = write(p.event, one[:])
}

func (p *poller) add(fd int, slot, generation int32) error {
	e := unix.EpollEvent{Events: unix.EPOLLIN, Fd: slot, Pad: generation}
	return os.NewSyscallError("epoll_ctl", unix.EpollCtl(p.epoll, unix.EPOLL_CTL_ADD, fd, &e))
}

func (p *poller) modify(c *Conn, read, write bool) error {
	e := unix.EpollEvent{Fd: c.slot, Pad: c.generation}
	if read {
		e.Events |= unix.EPOLLIN
	}
	if write {
		e.Events |= unix.EPOLLOUT
	}
	return os.NewSyscallError("epoll_ctl", unix.EpollCtl(p.epoll, unix.EPOLL_CTL_MOD, c.fd, &e))
}

// token returns the connection's slot and generation. wakeSlot converts to an index that is out of range.
func (e *event) token() (slot uint32, generation int32) { return uint32(e.Fd), e.Pad }

func (e *event) ready() (readable, writable, hangup bool) {
	return e.Events&unix.EPOLLIN != 0, e.Events&unix.EPOLLOUT != 0,
		e.Events&(unix.EPOLLHUP|unix.EPOLLERR) != 0
}

// The sockets are non-blocking, so these calls bypass Go's scheduler, which would add up to a third to the cost of a small call.

func read(fd int, b []byte) (int, error) {
	return raw(syscall.SYS_READ, fd, unsafe.Pointer(&b[0]), len(b))
}

func write(fd int, b []byte) (int, error) {
	return raw(syscall.SYS_WRITE, fd, unsafe.Pointer(&b[0]), len(b))
}

func writev(fd int, a, b []byte) (int, error) {
	iov := [2]unix.Iovec{{Base: &a[0]}, {Base: &b[0]}}
	iov[0].SetLen(len(a))
	iov[1].SetLen(len(b))
	return raw(syscall.SYS_WRITEV, fd, unsafe.Pointer(&iov[0]), len(iov))
}

func raw(trap uintptr, fd int, p unsafe.Pointer, n int) (int, error) {
	r, _, errno := syscall.RawSyscall(trap, uintptr(fd), uintptr(p), uintptr(n))
	if errno != 0 {
		return 0, errno
	}
	return int(r), nil
}

// splice moves at most n bytes from one descriptor to another, one of which is a pipe.
func splice(from, to, n int) (int, error) {
	r, _, errno := syscall.RawSyscall6(syscall.SYS_SPLICE, uintptr(from), 0, uintptr(to), 0, uintptr(n), unix.SPLICE_F_NONBLOCK)
	if errno != 0 {
		return 0, errno
	}
	return int(r), nil
}

// openPipe opens a pipe with a capacity of size bytes.
func openPipe(size int) (from, to int, err error) {
	var p [2]int
	if err := unix.Pipe2(p[:], unix.O_NONBLOCK|unix.O_CLOEXEC); err != nil {
		return 0, 0, os.NewSyscallError("pipe2", err)
	}
	if _, err := unix.FcntlInt(uintptr(p[0]), unix.F_SETPIPE_SZ, size); err != nil {
		_ = unix.Close(p[0])
		_ = unix.Close(p[1])
		return 0, 0, os.NewSyscallError("fcntl", err)
	}
	return p[0], p[1], nil
}

func dupCloseOnExec(fd int) (int, error) {
	return unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
}

func setKeepAlive(fd, seconds int) {
	if unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, seconds) != nil {
		return // not TCP
	}
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, max(1, seconds/3))
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPCNT, 3)
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1)
}
