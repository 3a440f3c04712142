package redis

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"syscall"

	"codis/router/resp"
	"codis/router/secure"
)

var (
	// ErrUnreachable is returned when the connection could not be established or was lost.
	ErrUnreachable = errors.New("unreachable")
	// ErrAuth is returned when the password is missing or wrong, or when one is sent to a server that has none.
	ErrAuth = errors.New("authentication failed")
	// ErrPermission is returned when the server's ACL forbids a required command.
	ErrPermission = errors.New("permission denied")
	// ErrRefused is returned when the server rejects the connection, for example because of protected mode or maxclients.
	ErrRefused = errors.New("connection refused by the server")
	// ErrLoading is returned when the server is still loading its data from disk.
	ErrLoading = errors.New("loading")
	// ErrBusy is returned when a script or a function blocks the server.
	ErrBusy = errors.New("busy")
	// ErrNotRedis is returned when the peer is not a redis-server.
	ErrNotRedis = errors.New("not a redis-server")
	// ErrClusterMode is returned when the server runs with cluster-enabled yes.
	ErrClusterMode = errors.New("cluster mode is on")
	// ErrSentinel is returned when the peer is a Redis Sentinel.
	ErrSentinel = errors.New("a sentinel")
	// ErrVersion is returned when the server is older than MinVersion.
	ErrVersion = errors.New("version too old")
	// ErrCommand is returned for an error reply that has no more specific sentinel error.
	ErrCommand = errors.New("command failed")
	// ErrNotMaster is returned when a replica is offered as a group's master.
	ErrNotMaster = errors.New("not a master")
	// ErrOtherMaster is returned when a replica replicates from a server other than the group's master.
	ErrOtherMaster = errors.New("replicates from another master")
	// ErrDatabases is returned when a server's number of databases differs from the cluster's.
	ErrDatabases = errors.New("databases differ")
	// ErrHasKeys is returned when attaching a server as a replica would wipe its keys.
	ErrHasKeys = errors.New("not empty")
	// ErrChain is returned when attaching would create a replica of a replica.
	ErrChain = errors.New("chained replication")
	// ErrSameServer is returned when a server is offered as its own replica.
	ErrSameServer = errors.New("same server")
	// ErrNoLink is returned when a replica has not connected to its master in time.
	ErrNoLink = errors.New("replication link not up")
	// ErrIncomplete is returned when a replica has caught up but still lacks some of its master's keys.
	ErrIncomplete = errors.New("the copy lacks keys")
)

// Error is a human-readable description of a problem with one server.
type Error struct {
	Addr string
	// Kind is one of this package's sentinel errors.
	Kind error
	// Text describes the problem. Hint, which may be empty, suggests a fix.
	Text, Hint string
	// Cause is the underlying network or server error, or nil.
	Cause error
}

func (e *Error) Error() string {
	s := "server " + e.Addr + ": " + e.Text
	if e.Hint != "" {
		s += "; " + e.Hint
	}
	return s
}

// Unwrap returns both the sentinel error and the cause.
func (e *Error) Unwrap() []error {
	if e.Cause == nil {
		return []error{e.Kind}
	}
	return []error{e.Kind, e.Cause}
}

const authHint = "set it with CODIS.GROUP ADD ... AUTH [user] password for a new group, CODIS.GROUP AUTH gid [user] password for an existing group, or CODIS.CONFIG SET backend-password for the whole cluster"

// Explain converts a dial, I/O or server error into an *Error.
func Explain(addr string, err error) error {
	if own := (*Error)(nil); errors.As(err, &own) {
		return err
	}
	if se := (*resp.ServerError)(nil); errors.As(err, &se) {
		return explainReply(addr, se)
	}
	e := &Error{Addr: addr, Kind: ErrUnreachable, Cause: err}
	var ne net.Error
	switch {
	case errors.Is(err, context.Canceled):
		e.Text = "the operation was cancelled"
	case errors.Is(err, secure.ErrPlain):
		e.Kind, e.Text, e.Hint = ErrRefused, "it does not accept TLS on this port", "use the server's tls-port, or allow both TLS and plaintext with CODIS.CONFIG SET backend-tls optional"
	case errors.Is(err, secure.ErrSilent):
		e.Text, e.Hint = secure.ErrSilent.Error(), "check whether this is the server's tls-port, or allow both TLS and plaintext with CODIS.CONFIG SET backend-tls optional"
	case secure.Refused(err):
		e.Kind, e.Text, e.Hint = ErrRefused, "it requires a client certificate or rejects this node's certificate ("+err.Error()+")", "see the settings backend-tls-cert-file and backend-tls-key-file"
	case errors.Is(err, secure.ErrCertificate):
		e.Kind, e.Text = ErrRefused, strings.TrimPrefix(err.Error(), addr+": ")
		e.Hint = "see the settings backend-tls-*"
	case errors.Is(err, resp.ErrProtocol):
		e.Kind, e.Text = ErrNotRedis, "it does not speak the Redis protocol"
		e.Hint = "check the address; a TLS port requires CODIS.CONFIG SET backend-tls yes"
	case errors.Is(err, syscall.ECONNREFUSED):
		e.Text, e.Hint = "connection refused", "check that redis-server is running and that its bind setting includes this address"
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded), errors.As(err, &ne) && ne.Timeout():
		e.Text, e.Hint = "timed out", "check whether the server is hung, its disk is stalled, or a firewall drops packets from this node"
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, syscall.ECONNRESET), errors.Is(err, syscall.EPIPE):
		e.Text, e.Hint = "it closed the connection without a reply", "check that a redis-server listens there; if it requires TLS or a client certificate, see the settings backend-tls-*"
	default:
		// Error.Error already prints the address.
		e.Text = strings.TrimPrefix(err.Error(), addr+": ")
		e.Hint = "check the address and the network, and that a redis-server listens there"
	}
	return e
}

// explainReply classifies an error reply by its code, which is part of the Redis protocol. The message text is inspected only for
// the generic ERR code.
func explainReply(addr string, se *resp.ServerError) *Error {
	e := &Error{Addr: addr, Cause: se}
	text := strings.ToLower(se.Text)
	switch se.Code {
	case "WRONGPASS":
		e.Kind, e.Text, e.Hint = ErrAuth, "wrong user name or password", authHint
	case "NOAUTH":
		e.Kind, e.Text, e.Hint = ErrAuth, "it requires a password, but none is configured", authHint
	case "NOPERM":
		e.Kind, e.Text = ErrPermission, "its ACL denies a required command ("+se.Error()+")"
		e.Hint = "allow it with ACL SETUSER, or use another user: " + authHint
	case "DENIED":
		e.Kind, e.Text = ErrRefused, "it is in protected mode and accepts only local connections"
		e.Hint = "set a password (requirepass), or set protected-mode no on a trusted network"
	case "LOADING":
		e.Kind, e.Text, e.Hint = ErrLoading, "it is still loading its data", "retry when loading has finished (INFO persistence shows loading_eta_seconds)"
	case "BUSY":
		e.Kind, e.Text, e.Hint = ErrBusy, "it is blocked by a script or function", "wait, or run SCRIPT KILL or FUNCTION KILL"
	default:
		e.Kind, e.Text = ErrCommand, "it replied "+fmt.Sprintf("%q", se.Error())
		switch {
		case strings.Contains(text, "max number of clients"):
			e.Kind, e.Text, e.Hint = ErrRefused, "it has reached its maxclients", "raise maxclients on the server, or close idle clients"
		case strings.Contains(text, "without any password configured"), strings.Contains(text, "no password is set"):
			e.Kind, e.Text, e.Hint = ErrAuth, "it has no password, but the cluster is configured with one", "set requirepass on the server, or clear the password: "+authHint
		case strings.Contains(text, "invalid password"): // the AUTH error before Redis 6
			e.Kind, e.Text, e.Hint = ErrAuth, "wrong password", authHint
		}
	}
	return e
}
