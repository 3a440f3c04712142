package model

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

const (
	// saveTime is how long a snapshot or an AOF rewrite takes.
	saveTime = 50 * time.Millisecond
	// pingEvery is repl-ping-replica-period, in seconds.
	pingEvery = 10
)

// replication is a server's position in its stream, and its link to a master.
type replication struct {
	replID, replID2 string
	// offset2 is the first offset that replID2 does not cover, or -1.
	offset, offset2 int64
	backlog         []byte // nil until the server has had a replica or a master
	streamDB        int
	fullSyncs       int
	link
}

// follower is what a master knows about a replica.
type follower struct {
	// state is empty until PSYNC.
	state, ip     string
	port          int
	eof, rdbOnly  bool
	acked         int64
	ackedAt       time.Time
	afterSnapshot []byte
}

func (s *Server) replicas() (list []*client) {
	for _, c := range s.clients {
		if c.replica.state != "" {
			list = append(list, c)
		}
	}
	return list
}

func (s *Server) dropReplicas() {
	for _, c := range s.replicas() {
		s.drop(c)
	}
}

// feed appends to the replication stream. Without a backlog, the offset does not advance.
func (s *Server) feed(data []byte) {
	if s.backlog == nil {
		return
	}
	s.offset, s.backlog = s.offset+int64(len(data)), append(s.backlog, data...)
	s.backlog = s.backlog[max(0, len(s.backlog)-number(s.config["repl-backlog-size"])):]
	for _, c := range s.replicas() {
		if c.replica.state == "online" {
			c.conn.Write(data)
		} else if c.replica.afterSnapshot != nil {
			c.replica.afterSnapshot = append(c.replica.afterSnapshot, data...)
		}
	}
}

func (s *Server) replConf(c *client, args []string) []byte {
	for option := range slices.Chunk(args, 2) {
		switch f := &c.replica; strings.ToLower(option[0]) {
		case "listening-port":
			f.port = number(option[1])
		case "ip-address":
			f.ip = option[1]
		case "capa":
			f.eof = f.eof || option[1] == "eof"
		case "rdb-only":
			f.rdbOnly = true
		case "getack":
			s.acknowledge()
			return nil
		case "ack":
			f.acked, f.ackedAt = max(f.acked, int64(number(option[1]))), time.Now()
			s.changed.Broadcast()
			return nil
		}
	}
	return ok
}

func (s *Server) psync(c *client, args []string) []byte {
	if s.master != "" && s.linkedAt.IsZero() {
		return errorf("NOMASTERLINK Can't SYNC while not connected with my master")
	}
	from := int64(number(args[1]))
	missing, known := s.offset+1-from, args[0] == s.replID || args[0] == s.replID2 && from <= s.offset2
	c.replica.ackedAt = time.Now()
	if known && s.backlog != nil && missing >= 0 && missing <= int64(len(s.backlog)) {
		c.replica.state = "online"
		c.conn.Write(append([]byte("+CONTINUE "+s.replID+"\r\n"), s.backlog[int64(len(s.backlog))-missing:]...))
		return nil
	}
	if s.backlog == nil {
		s.replID, s.replID2, s.offset2, s.backlog = newID(), "", -1, []byte{}
	}
	delay := time.Duration(0)
	if c.replica.state = "wait_bgsave"; c.replica.eof && s.config["repl-diskless-sync"] == "yes" {
		delay = time.Duration(number(s.config["repl-diskless-sync-delay"])) * time.Second
	}
	s.fullSyncs++
	s.after(delay, func() { s.sendSnapshot(c) })
	return nil
}

func (s *Server) sendSnapshot(c *client) {
	if c.closed {
		return
	}
	snapshot := s.data.encode()
	c.conn.Write(fmt.Appendf(nil, "+FULLRESYNC %s %d\r\n", s.replID, s.offset))
	s.streamDB, c.replica.afterSnapshot = -1, []byte{}
	s.after(saveTime, func() {
		c.conn.Write(fmt.Appendf(nil, "$%d\r\n%s", len(snapshot), snapshot))
		if c.replica.rdbOnly {
			s.drop(c)
			return
		}
		c.conn.Write(c.replica.afterSnapshot)
		c.replica.state, c.replica.ackedAt, c.replica.afterSnapshot = "online", time.Now(), nil
	})
}

func (s *Server) wait(c *client, args []string) []byte {
	if s.master != "" {
		return errorf("ERR WAIT cannot be used with replica instances.")
	}
	acked := func() int {
		return len(slices.DeleteFunc(s.replicas(), func(r *client) bool { return r.replica.state != "online" || r.replica.acked < c.written }))
	}
	if acked() >= number(args[0]) || c.nested {
		return integer(acked())
	}
	s.feed(list("REPLCONF", "GETACK", "*"))
	timeout, began := time.Duration(number(args[1]))*time.Millisecond, time.Now()
	s.after(timeout, s.changed.Broadcast)
	for acked() < number(args[0]) && (timeout == 0 || time.Since(began) < timeout) && !c.closed && s.ctx.Err() == nil {
		if s.changed.Wait(); s.master != "" {
			return errorf("UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)")
		}
	}
	return integer(acked())
}

func (s *Server) replicationCron(tick int) {
	timeout := number(s.config["repl-timeout"])
	for _, c := range s.replicas() {
		if c.replica.state == "online" && seconds(c.replica.ackedAt) > timeout {
			s.drop(c)
		}
	}
	switch {
	case s.master == "" && tick%pingEvery == 0 && len(s.replicas()) > 0:
		s.feed(list("ping"))
	case s.master == "":
	case s.stopLink == nil:
		s.connect()
	case seconds(s.heardAt) > timeout:
		s.disconnect()
	default:
		s.acknowledge()
	}
}
