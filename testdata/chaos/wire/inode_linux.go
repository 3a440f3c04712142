package wire

import (
	"encoding/binary"
	"fmt"
	"net"
	"strconv"
	"syscall"
)

// Constants of a sock_diag request for one socket, from linux/sock_diag.h and linux/inet_diag.h.
const (
	netlinkSockDiag  = 4
	sockDiagByFamily = 20
	requestSize      = 16 + 56
	inodeAt          = 16 + 68
)

// inodeOf returns the inode of the socket with the given addresses. It uses sock_diag because reading /proc/net/tcp is slow when
// there are thousands of sockets.
func inodeOf(local, remote *net.TCPAddr) (string, error) {
	fd, err := syscall.Socket(syscall.AF_NETLINK, syscall.SOCK_DGRAM|syscall.SOCK_CLOEXEC, netlinkSockDiag)
	if err != nil {
		return "", fmt.Errorf("query sock_diag: %w", err)
	}
	defer syscall.Close(fd)
	q := make([]byte, requestSize)
	host, network := binary.NativeEndian, binary.BigEndian
	host.PutUint32(q[0:], requestSize)
	host.PutUint16(q[4:], sockDiagByFamily)
	host.PutUint16(q[6:], syscall.NLM_F_REQUEST)
	q[16], q[17] = syscall.AF_INET, syscall.IPPROTO_TCP
	host.PutUint32(q[20:], ^uint32(0)) // in any state
	network.PutUint16(q[24:], uint16(local.Port))
	network.PutUint16(q[26:], uint16(remote.Port))
	copy(q[28:], local.IP.To4())
	copy(q[44:], remote.IP.To4())
	host.PutUint64(q[64:], ^uint64(0)) // no cookie
	if err := syscall.Sendto(fd, q, 0, &syscall.SockaddrNetlink{Family: syscall.AF_NETLINK}); err != nil {
		return "", fmt.Errorf("query sock_diag: %w", err)
	}
	var reply [512]byte
	n, _, err := syscall.Recvfrom(fd, reply[:], 0)
	if err != nil {
		return "", fmt.Errorf("query sock_diag: %w", err)
	}
	if kind := host.Uint16(reply[4:]); n < inodeAt+4 || kind != sockDiagByFamily {
		return "", nil // the socket is closed
	}
	return strconv.FormatUint(uint64(host.Uint32(reply[inodeAt:])), 10), nil
}
