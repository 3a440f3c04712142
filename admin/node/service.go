package node

import (
	"net"
	"os"

	"codis/admin/internal/operation"
)

// service reports the node's state to a service manager such as systemd, by sending sd_notify(3) datagrams to NOTIFY_SOCKET.
type service struct {
	socket string
	ready  bool
	status string
}

func newService() *service { return &service{socket: os.Getenv("NOTIFY_SOCKET")} }

// notify sends a state to the service manager. Errors are ignored, because there is no way to recover from them.
func (s *service) notify(state string) {
	if s.socket == "" {
		return
	}
	conn, err := net.Dial("unixgram", s.socket) // a leading @ selects the abstract namespace
	if err != nil {
		return
	}
	defer conn.Close()
	_, _ = conn.Write([]byte(state))
}

// update notifies the service manager that the node is ready, or why it is not ready yet.
func (s *service) update(ready bool, reason string) {
	switch {
	case ready:
		s.ready = true
		s.notify("READY=1\nSTATUS=serving")
	case reason != s.status:
		s.status = reason
		s.notify("STATUS=" + reason)
	}
}

// reload runs do between the RELOADING and READY notifications, and shows its error in the service's status.
func (s *service) reload(do func() error) error {
	if !s.ready {
		return do()
	}
	s.notify("RELOADING=1")
	status, err := "serving", do()
	if err != nil {
		status += "; the last reload failed: " + operation.OneLine(err.Error())
	}
	s.notify("READY=1\nSTATUS=" + status)
	return err
}
