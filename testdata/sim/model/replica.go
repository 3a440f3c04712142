package model

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// link is a replica's connection to its master.
type link struct {
	// master is the master's address, or empty on a master.
	master string
	// stopLink ends the current attempt or connection; nil if there is none.
	stopLink context.CancelFunc
	upstream *client // nil unless the link is up
	// resumable is set if the replica can request a partial resynchronization, which continues in masterDB.
	resumable, syncing bool
	masterDB           int
	// linkedAt is zero unless the link is up, and downSince is zero if it has not been.
	linkedAt, heardAt, downSince time.Time
	received                     int
}

func (s *Server) replicaOf(_ *client, args []string) []byte {
	addr := net.JoinHostPort(args[0], args[1])
	switch {
	case strings.EqualFold(addr, "no:one"):
		if s.master != "" {
			s.disconnect()
			s.shiftID(newID())
			s.master, s.resumable, s.downSince, s.streamDB = "", false, time.Time{}, -1
		}
		return ok
	case addr == s.master:
		return []byte("+OK Already connected to specified master\r\n")
	case s.master == "":
		s.resumable, s.masterDB = true, 0
	}
	s.disconnect()
	s.master = addr
	s.changed.Broadcast()
	s.connect()
	return ok
}

// shiftID continues the stream under a new ID.
func (s *Server) shiftID(id string) {
	s.replID, s.replID2, s.offset2 = id, s.replID, s.offset+1
	s.dropReplicas()
}

func (s *Server) disconnect() {
	if s.upstream != nil {
		s.drop(s.upstream)
	} else if s.stopLink != nil {
		s.stopLink()
	}
	s.stopLink, s.syncing = nil, false
}

func (s *Server) lostMaster(c *client) {
	s.stopLink()
	s.stopLink, s.upstream, s.masterDB, s.linkedAt, s.downSince = nil, nil, c.db, time.Time{}, time.Now()
	s.after(0, func() {
		if s.master != "" && s.stopLink == nil {
			s.connect()
		}
	})
}

func (s *Server) acknowledge() {
	if s.upstream != nil {
		s.upstream.conn.Write(list("REPLCONF", "ACK", fmt.Sprint(s.offset)))
	}
}

func (s *Server) connect() {
	ctx, cancel := context.WithCancel(s.ctx)
	s.stopLink, s.heardAt = cancel, time.Now()
	// step calls f with the mutex held, unless this attempt has been stopped.
	step := func(f func()) (ran bool) {
		s.locked(func() {
			if ran = ctx.Err() == nil; ran {
				s.heardAt = time.Now()
				f()
			}
		})
		return ran
	}
	go func(addr string) {
		defer step(s.disconnect)
		conn, err := s.Process.DialContext(ctx, "tcp", addr)
		if err != nil {
			return
		}
		context.AfterFunc(ctx, func() { conn.Close() })
		if r := bufio.NewReader(conn); s.synchronize(conn, r, step) == nil {
			s.applyStream(r, step)
		}
	}(s.master)
}

func (s *Server) synchronize(conn net.Conn, r *bufio.Reader, step func(func()) bool) error {
	var handshake [][]string
	step(func() {
		if s.config["masterauth"] != "" {
			handshake = append(handshake, []string{"AUTH", cmp.Or(s.config["masteruser"], "default"), s.config["masterauth"]})
		}
		port := cmp.Or(number(s.config["replica-announce-port"]), number(s.config["port"]))
		handshake = append(handshake, []string{"REPLCONF", "listening-port", fmt.Sprint(port), "ip-address", s.config["replica-announce-ip"], "capa", "eof"}, []string{"PSYNC", "?", "-1"})
		if s.resumable {
			handshake[len(handshake)-1] = []string{"PSYNC", s.replID, fmt.Sprint(s.offset + 1)}
		}
	})
	var reply []string
	for _, args := range handshake {
		conn.Write(list(args...))
		line, err := r.ReadString('\n')
		if reply = strings.Fields(line); err != nil || line[0] == '-' {
			return errors.Join(err, errors.New(line))
		}
	}
	var snapshot []byte
	if len(reply) == 3 && step(func() { s.syncing = true }) {
		n, err := readLength(r, '$')
		if snapshot = make([]byte, n); err == nil {
			_, err = io.ReadFull(r, snapshot)
		}
		if err != nil {
			return err
		}
	}
	step(func() {
		if snapshot != nil {
			s.load(snapshot, reply[1], int64(number(reply[2])))
		} else if reply[1] != s.replID {
			s.shiftID(reply[1])
		}
		if s.backlog == nil {
			s.backlog = []byte{}
		}
		s.upstream = s.newClient(conn)
		s.upstream.isMaster, s.upstream.db = true, s.masterDB
		s.linkedAt, s.downSince, s.syncing, s.resumable = time.Now(), time.Time{}, false, true
		s.acknowledge()
	})
	return nil
}

// load replaces the data with a master's snapshot.
func (s *Server) load(snapshot []byte, replID string, offset int64) {
	s.dropReplicas()
	next := decodeSnapshot(snapshot)
	for _, c := range s.clients {
		c.touched = c.touched || slices.ContainsFunc(c.watched, func(k key) bool { return s.data[k]+next[k] != "" })
	}
	s.data, s.received, s.dirty = maps.Clone(next), s.received+len(snapshot), 0
	s.replID, s.replID2, s.offset, s.offset2, s.backlog, s.masterDB = replID, "", offset, -1, nil, 0
	if s.aof.dir != "" { // the journal tells a full synchronization from a rewrite by this file
		path := filepath.Join(filepath.Dir(s.aof.dir), "dump.rdb")
		_ = errors.Join(os.WriteFile(path, snapshot, 0o600), os.Chtimes(path, s.now(), s.now())) // the directory may be lost
	}
	s.aof.close() // the old files stay in the manifest until the rewrite has finished
	s.bgRewrite(nil, nil)
}

// applyStream runs the master's commands. The offset advances only at the end of a transaction.
func (s *Server) applyStream(r *bufio.Reader, step func(func()) bool) {
	var pending []byte
	for {
		args, err := readCommand(r)
		if err != nil || !step(func() {
			c := s.upstream
			s.request(c, args)
			if pending = append(pending, list(args...)...); c.queue == nil && !c.closed {
				s.received += len(pending)
				s.feed(pending)
				pending = nil
			}
		}) {
			return
		}
	}
}
