// Package mover copies the keys of some slots from one master to another while clients go on
// writing them at the first. It follows that master's replication stream: a key that is
// written after it was copied is copied again. When few are left, its caller makes clients
// wait, and Finish copies the rest. Nothing changes for clients before that, and no client
// sees the copies.
//
// Package migrate says which slots, and who serves them. Keys that are too large for one
// request are copied by package parts. Transfer reads and writes all other values, also for
// `codis copy`, `codis restore` and the rescue of orphans.
package mover

import (
	"context"
	"fmt"
	"strings"
	"time"

	"codis/migrate/fence"
	"codis/migrate/internal/catchup"
	"codis/migrate/pipeline"
	"codis/migrate/redis"
	"codis/migrate/stream"
	"codis/raftstore/topology"
	"codis/router/resp"
)

var (
	// ErrAgain is returned, wrapped, when the copies are worth nothing any more: either server
	// has lost keys, or has changed in a way that nobody can follow.
	ErrAgain = catchup.ErrAgain
	// ErrBusy is returned, wrapped, when clients write about as fast as keys are copied. With
	// fewer slots at a time there are fewer writes.
	ErrBusy = catchup.ErrBusy
	// ErrLater is returned, wrapped, by Finish when clients would have to wait for too long. They
	// may go on, and CatchUp and Finish can be called again.
	ErrLater = catchup.ErrLater
)

// KeyError is returned when one key prevents the copy. The other keys can be copied without it.
type KeyError struct {
	DB  int
	Key string
	Err error
}

func (e *KeyError) Error() string {
	return fmt.Sprintf("key %s in database %d: %v", show(word(e.Key)), e.DB, e.Err)
}

func (e *KeyError) Unwrap() error { return e.Err }

// Config says what a Mover copies. Its functions may be called by any goroutine.
type Config struct {
	// From and To are the masters. Timeout bounds each exchange with one of them.
	From, To resp.ClientOptions
	// Replicas are those of the target that have to have everything before the end.
	Replicas []resp.ClientOptions
	// Lagging are the target's other replicas. If reachable, they are considered when the Format is chosen.
	Lagging []resp.ClientOptions
	// Foreign is set for a destination outside the cluster: To may then be a Redis Cluster master or a Codis node, and Mark is empty.
	Foreign *Format
	// Followers is how many replicas of the source are waited for when copies are deleted there.
	Followers int
	// Match selects the keys. List names them, and defaults to Scan(Match).
	Match Match
	List  Lister
	// Placement tells whether busy keys are in several slots, so that a smaller batch would help.
	Placement *topology.Placement
	// Mark is a reserved key that is at the target while keys are copied. If it is gone, the
	// target was emptied.
	Mark string
	// Unfollowed says that the source does not let us follow its stream. Then Finish copies
	// everything.
	Unfollowed bool
	// Only may leave out keys of a database; nil for none. It gets and returns them as words.
	Only Filter
	// Claim is set if the target may have matching keys of its own. It is called just before keys are written or deleted there.
	// It fails if one of writes is such a key, and returns the deletions that concern copies.
	Claim func(ctx context.Context, db int, writes, deletions [][]byte) (copies [][]byte, err error)
	// Flushed, if set, is called before a database that was flushed on either server is copied again.
	Flushed func(ctx context.Context, db int) error
	// Confirm returns an error unless this node has led the cluster until now. It is called
	// when all connections are there, and before anything is written.
	Confirm func(ctx context.Context) error
	// MayEvict reports whether a server with this maxmemory-policy may be filled to its limit. If nil, the target is not watched.
	MayEvict func(policy string) bool
	// Events reports whether clients receive keyspace notifications. It may be nil.
	Events func() bool
	// Limits returns the settings.
	Limits func() Limits
	// Wait blocks until so many keys and bytes may be copied. It is not called while clients
	// wait.
	Wait func(ctx context.Context, keys int, bytes int64) error
	// Copied counts keys and bytes that have been copied. A key counts once, its bytes each time.
	Copied func(keys int, bytes int64)
	// Explain is told why the copying does not get on.
	Explain func(reason string)
}

// Filter returns some of the keys of a database.
type Filter func(ctx context.Context, db int, words [][]byte) ([][]byte, error)

// Limits are the settings that a Mover goes by.
type Limits struct {
	// Keys and Bytes are how much one transaction writes: the target's other clients wait for it.
	Keys  int
	Bytes int64
	// Most is how many keys may be read at a time; 0 for no limit.
	Most int
	// Big says which keys are copied in parts.
	Big fence.Limits
}

// Mover copies the keys of one batch of slots.
type Mover struct {
	cfg Config
	Transfer
	scan     *pipeline.Conn // to the source
	replicas []*pipeline.Conn
	pings    [2]*pipeline.Conn // to both, for giveWay
	follower *catchup.Source
	marked   map[int]bool
	fitted   map[place]bool // see checkRoomForBig
	lapsed   []page         // see noteLapsed

	replicated *topology.Position // see Replicated

	dirty dirty
	cutover
	yield yield
}

// Open connects to both masters and follows the source. Close ends everything.
func Open(ctx context.Context, cfg Config) (_ *Mover, err error) {
	if cfg.List == nil {
		cfg.List = Scan(cfg.Match)
	}
	m := &Mover{cfg: cfg, marked: map[int]bool{}, dirty: dirty{match: cfg.Match, flushed: map[int]bool{}}}
	m.loop = catchup.Loop{Budget: catchup.MinBudget, Explain: cfg.Explain}
	defer func() {
		if err != nil {
			m.Close()
		}
	}()
	for _, c := range []struct {
		conn **pipeline.Conn
		o    resp.ClientOptions
	}{{&m.scan, cfg.From}, {&m.read, cfg.From}, {&m.to, cfg.To}, {&m.pings[0], cfg.From}, {&m.pings[1], cfg.To}} {
		if *c.conn, err = pipeline.Dial(ctx, c.o); err != nil {
			return nil, err
		}
	}
	for _, o := range cfg.Replicas {
		c, err := pipeline.Dial(ctx, o)
		if err != nil {
			return nil, err
		}
		m.replicas = append(m.replicas, c)
	}
	for _, c := range m.conns() { // they cannot be redialed (SAFETY M2)
		if timeout, err := c.Setting(ctx, "timeout"); err != nil {
			return nil, err
		} else if timeout != "0" {
			c.KeepOpen()
		}
	}
	if err = m.know(ctx); err != nil {
		return nil, err
	}
	if err = cfg.Confirm(ctx); err != nil {
		return nil, err
	}
	if !cfg.Unfollowed {
		handler := stream.Handler{Written: m.dirty.written}
		if m.recopies() {
			handler.Flushed = m.dirty.flush
		}
		f, err := stream.Follow(ctx, cfg.From, handler)
		if err != nil {
			return nil, err
		}
		m.follower = &catchup.Source{Follower: f, Addr: cfg.From.Addr}
	}
	return m, nil
}

// know asks both servers what they can do and how they are set.
func (m *Mover) know(ctx context.Context) error {
	for _, of := range []struct {
		*redis.Capabilities
		o resp.ClientOptions
	}{{&m.source, m.cfg.From}, {&m.target, m.cfg.To}} {
		if m.cfg.Foreign != nil && of.Capabilities == &m.target {
			m.singly = true
			m.use(*m.cfg.Foreign)
			return nil
		}
		c, err := resp.Dial(ctx, of.o)
		if err != nil {
			return err
		}
		defer c.Close()
		if *of.Capabilities, err = redis.AskCapabilities(ctx, c); err != nil {
			return fmt.Errorf("%s: %w", c.Addr(), err)
		}
	}
	for suffix, word := range map[string]string{"-lru": "IDLETIME", "-lfu": "FREQ"} {
		if m.source.MaxMemory > 0 && m.target.MaxMemory > 0 && strings.HasSuffix(m.source.Policy, suffix) && strings.HasSuffix(m.target.Policy, suffix) {
			m.age = word
		}
	}
	m.restores = m.age != "" || m.target.Notifies // of MSET, others would think that it comes from clients
	return m.negotiate(ctx)
}

// negotiate chooses the Format.
func (m *Mover) negotiate(ctx context.Context) error {
	var dialects []Dialect
	for _, o := range append([]resp.ClientOptions{m.cfg.From, m.cfg.To}, m.cfg.Replicas...) {
		d, err := AskDialect(ctx, o)
		if err != nil {
			return err
		}
		dialects = append(dialects, d)
	}
	for _, o := range m.cfg.Lagging {
		o.DialTimeout, o.Timeout = time.Second, time.Second
		if d, err := AskDialect(ctx, o); err == nil {
			dialects = append(dialects, d)
		}
	}
	m.use(Negotiate(dialects[:1], dialects[1:]))
	return nil
}

// Close ends all connections.
func (m *Mover) Close() {
	if m.follower != nil {
		m.follower.Close()
	}
	for _, c := range m.conns() {
		if c != nil {
			c.Close()
		}
	}
}

func (m *Mover) conns() []*pipeline.Conn {
	return append([]*pipeline.Conn{m.scan, m.read, m.to, m.pings[0], m.pings[1]}, m.replicas...)
}

// mark sets the mark in a database of the target, before anything else is written there.
func (m *Mover) mark(ctx context.Context, db int) error {
	if m.marked[db] || m.cfg.Mark == "" {
		return nil
	}
	_, err := m.to.One(ctx, "SET", m.cfg.Mark, "1")
	m.marked[db] = err == nil
	return err
}

// stillMarked finds the databases of the target that were emptied.
func (m *Mover) stillMarked(ctx context.Context) error {
	for db := range m.marked {
		if err := m.to.Select(ctx, db); err != nil {
			return err
		}
		r, err := m.to.One(ctx, "EXISTS", m.cfg.Mark)
		if err == nil && r.Int != 1 {
			err = m.checkFlush(db, fmt.Errorf("%s: database %d: %w", m.cfg.To.Addr, db, pipeline.ErrUnmarked))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// unmark removes the marks.
func (m *Mover) unmark(ctx context.Context) error {
	for db := range m.marked {
		if err := m.to.Select(ctx, db); err != nil {
			return err
		}
		if _, err := m.to.One(ctx, "DEL", m.cfg.Mark); err != nil {
			return err
		}
	}
	return nil
}
