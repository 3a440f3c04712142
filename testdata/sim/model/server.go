// Package model is a model of Redis 7.0 for the simulator. It has the commands of the control plane, string keys without expiry,
// replication and an AOF in Redis's format. TestConformance compares it with a real server.
package model

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"codis/router/resp"
	"codis/testdata/sim/network"
)

// Version is the version that the model reports.
const Version = "7.0.15"

// loadTime is how long a starting server replies LOADING.
const loadTime = 30 * time.Millisecond

// Machine describes where a server runs.
type Machine struct {
	Host *network.Host
	// Skew returns the offset of the wall clock, and SyncDelay how long an fsync takes.
	Skew, SyncDelay func() time.Duration
	// DiskFull makes a master reject writes. It may be nil.
	DiskFull func() bool
	// Unknown receives each command that the model lacks.
	Unknown func(args []string)
	// Exit is called on SHUTDOWN, and must kill the server later.
	Exit func()
}

// Server is one server process.
type Server struct {
	// Process can be frozen. Use Kill to end it.
	Process *network.Process
	// RunID and ConfigFile do not change.
	RunID, ConfigFile string

	on      Machine
	started time.Time
	ctx     context.Context
	cancel  context.CancelFunc

	mu sync.Mutex // guards the fields below, and those of the clients
	// changed is broadcast when a blocked client may continue.
	changed     sync.Cond
	config      map[string]string
	users       map[string]*user
	data        keyspace
	clients     []*client
	lastID      int
	pausedUntil time.Time
	dirty       int
	rewrites    int // calls of CONFIG REWRITE
	// effects are the writes of the running command, to be propagated together.
	effects []effect
	replication
	aof appendOnly
	interpreter
}

type key struct {
	db   int
	name string
}

type keyspace map[key]string

type effect struct {
	db   int
	args []string
}

type client struct {
	conn       net.Conn
	id, db     int
	name, last string
	user       string // empty until it has logged in
	since      time.Time
	closed     bool
	// queue is nil outside MULTI. failed is set if a command could not be queued, and touched if a watched key has changed.
	queue           [][]string
	failed, touched bool
	watched         []key
	// written is the replication offset after its last command.
	written int64
	// nested is set while a transaction or script runs, in which no command blocks.
	nested   bool
	isMaster bool
	replica  follower
}

// Start starts a server with a config file.
func Start(on Machine, configFile string) (*Server, error) {
	s := &Server{Process: on.Host.Spawn(), RunID: newID(), ConfigFile: configFile, on: on, started: time.Now(), data: keyspace{}}
	s.changed.L, s.replID, s.offset2, s.streamDB = &s.mu, newID(), -1, -1
	s.ctx, s.cancel = context.WithCancel(context.Background())
	err := s.readConfig()
	var l net.Listener
	if err == nil {
		l, err = s.Process.Listen(s.ctx, "tcp", "0.0.0.0:"+s.config["port"])
	}
	if err == nil && s.config["appendonly"] == "yes" {
		err = s.openAOF(filepath.Join(cmp.Or(s.config["dir"], filepath.Dir(configFile)), "appendonlydir"))
	}
	if err != nil {
		s.Kill()
		return nil, err
	}
	go s.accept(l)
	go s.cron()
	return s, nil
}

func newID() string {
	id := make([]byte, 20)
	rand.Read(id)
	return hex.EncodeToString(id)
}

// Kill ends the process. What it has written to its AOF survives.
func (s *Server) Kill() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cancel()
	s.Process.Kill()
	s.aof.close()
	s.changed.Broadcast()
}

// Done is closed when the process has ended.
func (s *Server) Done() <-chan struct{} { return s.ctx.Done() }

// Get returns the value of a key in database 0, and whether a power cut would spare it. It also works after Kill.
func (s *Server) Get(name string) (value string, synced bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	value, exists := s.data[key{0, name}]
	return value, exists && s.aof.synced(key{0, name})
}

// FromBase reports whether a key still has the value that the server loaded from its AOF's base file.
func (s *Server) FromBase(name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	value, loaded := s.aof.inherited[key{0, name}]
	return loaded && value == s.data[key{0, name}]
}

// Role reports whether the server is a master, and since when it has been a connected replica.
func (s *Server) Role() (master bool, linked time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.master == "", s.linkedAt
}

func (s *Server) now() time.Time { return time.Now().Add(s.on.Skew()) }

func (s *Server) diskFull() bool { return s.on.DiskFull != nil && s.on.DiskFull() }

func (s *Server) loading() bool { return time.Since(s.started) < loadTime }

// after calls f with the mutex held, unless the server has ended by then.
func (s *Server) after(d time.Duration, f func()) {
	time.AfterFunc(d, func() { s.locked(f) })
}

// locked calls f with the mutex held once the process is not frozen, and reports whether it is still alive.
func (s *Server) locked(f func()) bool {
	if !s.Process.Running() {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() == nil {
		f()
	}
	return s.ctx.Err() == nil
}

func (s *Server) cron() {
	for tick := 1; ; tick++ {
		time.Sleep(time.Second)
		if !s.locked(func() { s.replicationCron(tick); s.fsync() }) {
			return
		}
	}
}

func (s *Server) accept(l net.Listener) {
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		s.locked(func() {
			c := s.newClient(conn)
			if s.users["default"].nopass {
				c.user = "default"
			}
			go s.serve(c, bufio.NewReaderSize(conn, 1024))
		})
	}
}

func (s *Server) newClient(conn net.Conn) *client {
	s.lastID++
	c := &client{conn: conn, id: s.lastID, since: time.Now(), last: "NULL"}
	s.clients = append(s.clients, c)
	return c
}

func (s *Server) drop(c *client) {
	if c.closed {
		return
	}
	c.closed = true
	c.conn.Close()
	s.clients = slices.DeleteFunc(slices.Clone(s.clients), func(other *client) bool { return other == c })
	if c.isMaster {
		s.lostMaster(c)
	}
	s.changed.Broadcast()
}

func (s *Server) serve(c *client, r *bufio.Reader) {
	defer s.locked(func() { s.drop(c) })
	var out []byte
	for open := true; open; {
		args, err := readCommand(r)
		open = err == nil && s.locked(func() {
			if out = append(out, s.request(c, args)...); len(out) > 0 && r.Buffered() == 0 {
				_, err = c.conn.Write(out)
				out = out[:0]
			}
		}) && err == nil
	}
}

// readCommand reads an array of bulk strings. It skips blank lines and the annotations of an AOF.
func readCommand(r *bufio.Reader) ([]string, error) {
	n, err := readLength(r, '*')
	args := make([]string, n)
	for i := 0; err == nil && i < len(args); i++ {
		if n, err = readLength(r, '$'); err == nil {
			arg := make([]byte, n+2)
			_, err = io.ReadFull(r, arg)
			args[i] = string(arg[:n])
		}
	}
	return args, err
}

func readLength(r *bufio.Reader, kind byte) (int, error) {
	for {
		line, err := r.ReadSlice('\n')
		if line = bytes.TrimSpace(line); err != nil {
			return 0, err
		} else if len(line) == 0 || line[0] == '#' {
			continue
		}
		n, err := strconv.Atoi(string(line[1:]))
		if line[0] != kind || err != nil || n < 0 {
			return 0, fmt.Errorf("%q: %w", line, resp.ErrProtocol)
		}
		return n, nil
	}
}

// request handles a command from a connection or from the AOF, and returns the reply.
func (s *Server) request(c *client, args []string) []byte {
	name := strings.ToLower(args[0])
	cmd, refusal := s.admit(c, name, args)
	if refusal != nil {
		c.failed = c.queue != nil
		return refusal
	}
	if c.queue != nil && cmd.flags&immediate == 0 {
		c.queue = append(c.queue, args)
		return []byte("+QUEUED\r\n")
	}
	writes := func(args []string) bool { return commands[strings.ToLower(args[0])].flags&(write|replicates) != 0 }
	for (writes(args) || name == "exec" && slices.ContainsFunc(c.queue, writes)) && time.Now().Before(s.pausedUntil) && !c.closed && s.ctx.Err() == nil {
		if s.changed.Wait(); !time.Now().Before(s.pausedUntil) && !c.closed && s.ctx.Err() == nil {
			return s.request(c, args) // the role may have changed
		}
	}
	if c.closed || s.ctx.Err() != nil {
		return nil
	}
	c.last = name
	reply := cmd.run(s, c, args[1:])
	s.propagate()
	c.written = s.offset
	return reply
}

// admit returns the command, or the error with which the server rejects it.
func (s *Server) admit(c *client, name string, args []string) (command, []byte) {
	cmd, known := commands[name]
	u := s.users[c.user]
	switch {
	case !known && (len(args) > 1 || len(name) != 26): // resp.Client checks its connection with a random name of that length
		s.on.Unknown(args)
		fallthrough
	case cmd.run == nil:
		return cmd, errorf("ERR unknown command '%s', with args beginning with: ", args[0])
	case len(args) <= cmd.minArgs:
		return cmd, errorf("ERR wrong number of arguments for '%s' command", name)
	case c.isMaster || name == "auth":
	case u == nil:
		return cmd, errorf("NOAUTH Authentication required.")
	case c.queue != nil && name == "psync":
		return cmd, errorf("ERR Command not allowed inside a transaction")
	case !slices.Contains(u.rules, "+@all") && !slices.Contains(u.rules, "+"+name):
		return cmd, errorf("NOPERM this user has no permissions to run the '%s' command", name)
	case cmd.flags&write != 0 && s.master != "":
		return cmd, errorf("READONLY You can't write against a read only replica.")
	case (cmd.flags&write != 0 || name == "ping") && s.diskFull():
		return cmd, errorf("MISCONF Errors writing to the AOF file: No space left on device")
	case cmd.flags&whileLoading == 0 && s.loading():
		return cmd, errorf("LOADING Redis is loading the dataset in memory")
	}
	return cmd, nil
}

// call runs a command of a transaction or script.
func (s *Server) call(c *client, args []string) []byte {
	cmd, refusal := s.admit(c, strings.ToLower(args[0]), args)
	if refusal != nil {
		return refusal
	}
	defer func(was bool) { c.nested = was }(c.nested)
	c.nested = true
	return cmd.run(s, c, args[1:])
}

// set changes a key. A nil value deletes it.
func (s *Server) set(k key, value *string) {
	if s.dirty++; value == nil {
		delete(s.data, k)
	} else {
		s.data[k] = *value
	}
	s.aof.touch(k)
	for _, c := range s.clients {
		c.touched = c.touched || slices.Contains(c.watched, k)
	}
}

// wrote records a command for the AOF and the replicas.
func (s *Server) wrote(c *client, name string, args ...string) {
	s.effects = append(s.effects, effect{c.db, append([]string{name}, args...)})
}

func (s *Server) propagate() {
	effects := s.effects
	if s.effects = nil; len(effects) > 1 {
		effects = slices.Concat([]effect{{effects[0].db, []string{"MULTI"}}}, effects, []effect{{effects[len(effects)-1].db, []string{"EXEC"}}})
	}
	for _, e := range effects {
		if e.args[0] != "PUBLISH" {
			s.appendAOF(e)
		}
		if s.master == "" {
			s.feed(e.encode(&s.streamDB))
		}
	}
}

// encode returns the command, after a SELECT if another database is selected.
func (e effect) encode(selected *int) (out []byte) {
	if *selected != e.db {
		out, *selected = resp.AppendCommandStrings(nil, "SELECT", strconv.Itoa(e.db)), e.db
	}
	return resp.AppendCommandStrings(out, e.args...)
}

var (
	ok   = []byte("+OK\r\n")
	null = []byte("$-1\r\n")
	none = []byte("*0\r\n")
)

func errorf(format string, args ...any) []byte { return fmt.Appendf(nil, "-"+format+"\r\n", args...) }

func integer[N int | int64](n N) []byte { return resp.AppendInt(nil, int64(n)) }

func bulk(text string) []byte { return resp.AppendBulkString(nil, text) }

func list(items ...string) []byte { return resp.AppendCommandStrings(nil, items...) }

func number(text string) int {
	n, _ := strconv.Atoi(text)
	return n
}
