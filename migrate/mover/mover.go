// Package mover copies keys from one master to another while clients keep writing to the source. It reads the source's replication
// stream and copies modified keys again. When few remain, the caller pauses client requests and Finish copies the rest. Until then,
// clients are unaffected and cannot see the copies.
//
// Package migrate chooses the slots and switches their owner. Package parts copies keys that are too large for one request.
// Transfer reads and writes all other values, also for `codis copy`, `codis restore` and the rescue of orphaned keys.
package mover

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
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
	// ErrAgain is returned, wrapped, when the copies have become invalid, because either server has lost keys or changed in a way
	// that cannot be tracked.
	ErrAgain = catchup.ErrAgain
	// ErrBusy is returned, wrapped, when clients write about as fast as keys are copied. A smaller batch receives fewer writes.
	ErrBusy = catchup.ErrBusy
	// ErrLater is returned, wrapped, by Finish when the pause would be too long. The caller may resume requests and retry with
	// CatchUp and Finish.
	ErrLater = catchup.ErrLater
)

// KeyError is returned when one key prevents the copy. The other keys can be copied without it.
type KeyError struct {
	DB  int
	Key string
	Err error
}

func (e *KeyError) Error() string {
	return fmt.Sprintf("key %s in database %d: %v", quoteKey(bulk(e.Key)), e.DB, e.Err)
}

func (e *KeyError) Unwrap() error { return e.Err }

// Config configures a Mover. Its functions must be safe for concurrent use.
type Config struct {
	// From and To are the source and target masters. Their Timeout bounds each pipeline of requests.
	From, To resp.ClientOptions
	// Replicas are the target's replicas that must have all copies before Finish returns.
	Replicas []resp.ClientOptions
	// Lagging are the target's other replicas. If reachable, they are considered when the Format is chosen.
	Lagging []resp.ClientOptions
	// Standby is set if the target is going to have a replica at another site.
	Standby bool
	// Foreign is set for a destination outside the cluster. In that case, the target may be a Redis Cluster master or a Codis node,
	// and Mark is empty.
	Foreign *Format
	// Followers is the number of source replicas that must acknowledge the final deletions.
	Followers int
	// Match selects the keys to copy. List enumerates them, and defaults to Scan(Match).
	Match Match
	List  Lister
	// Placement is used to determine whether busy keys span several slots, in which case a smaller batch would help.
	Placement *topology.Placement
	// Mark is a reserved key that exists on the target during the copy. Its absence shows that the target was flushed.
	Mark string
	// Unfollowed is true if the source denies access to its replication stream. Finish then copies all keys.
	Unfollowed bool
	// Only, if set, filters the keys to copy.
	Only Filter
	// Claim is set if the target may have matching keys of its own. It is called just before keys are written or deleted on the
	// target. It fails if a write would overwrite such a key, and returns only those deletions that affect the mover's own copies.
	Claim func(ctx context.Context, db int, writes, deletions [][]byte) (copies [][]byte, err error)
	// Flushed, if set, is called before a database that was flushed on either server is copied again.
	Flushed func(ctx context.Context, db int) error
	// Confirm returns an error unless this node is still the leader. It is called after all connections are open and before the
	// first write.
	Confirm func(ctx context.Context) error
	// MayEvict reports whether a server with this maxmemory-policy may be filled to its limit. If it is nil, the target's memory is
	// not checked.
	MayEvict func(policy string) bool
	// SmallFits permits copies on a full target as long as their total IsSmall.
	SmallFits bool
	// Events reports whether clients receive keyspace notifications. It may be nil.
	Events func() bool
	// Limits returns the current limits.
	Limits func() Limits
	// Wait blocks until the rate limits permit copying the given keys and bytes. It is not called while requests are paused.
	Wait func(ctx context.Context, keys int, bytes int64) error
	// Copied reports progress. Each key is counted once, but its bytes are counted every time it is copied.
	Copied func(keys int, bytes int64)
	// Explain receives the reason why the copy is not making progress.
	Explain func(reason string)
}

// Filter returns a subset of the key names, which are encoded as RESP bulk strings.
type Filter func(ctx context.Context, db int, names [][]byte) ([][]byte, error)

// Limits holds a Mover's tunable settings.
type Limits struct {
	// Keys and Bytes bound one transaction, which blocks the target's other clients.
	Keys  int
	Bytes int64
	// Most is the maximum number of keys per read; 0 means no limit.
	Most int
	// Big defines which keys are copied in chunks.
	Big fence.Limits
}

// Mover copies the keys of one batch of slots.
type Mover struct {
	cfg Config
	Transfer
	scan     *pipeline.Conn // connection to the source
	replicas []*pipeline.Conn
	pings    [2]*pipeline.Conn // connections to the source and the target, for backOff
	follower *catchup.Source
	marked   map[int]bool
	fitted   map[dbKey]bool // see checkRoomForBig
	needed   atomic.Int64   // see Config.SmallFits
	lapsed   []page         // see noteLapsed

	replicated *topology.Position // see Replicated

	dirty dirty
	cutover
	backoff backoff
}

// Open connects to both masters and starts reading the source's replication stream. The caller must call Close.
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
	for _, c := range m.conns() { // prevent idle timeouts, because connections cannot be redialed (SAFETY M2)
		if timeout, err := c.Setting(ctx, "timeout"); err != nil {
			return nil, err
		} else if timeout != "0" {
			c.KeepOpen()
		}
	}
	if err = m.probeServers(ctx); err != nil {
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

// probeServers queries the capabilities of both masters and chooses how values are copied.
func (m *Mover) probeServers(ctx context.Context) error {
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
	for suffix, subcommand := range map[string]string{"-lru": "IDLETIME", "-lfu": "FREQ"} {
		if m.source.MaxMemory > 0 && m.target.MaxMemory > 0 && strings.HasSuffix(m.source.Policy, suffix) && strings.HasSuffix(m.target.Policy, suffix) {
			m.age = subcommand
		}
	}
	m.restores = m.age != "" || m.target.Notifies // subscribers would mistake MSET events for client writes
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

// Close closes all connections.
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

// mark creates the marker in a database of the target. It must precede all other writes to that database.
func (m *Mover) mark(ctx context.Context, db int) error {
	if m.marked[db] || m.cfg.Mark == "" {
		return nil
	}
	_, err := m.to.One(ctx, "SET", m.cfg.Mark, "1")
	m.marked[db] = err == nil
	return err
}

// checkMarkers detects the target databases that have been flushed.
func (m *Mover) checkMarkers(ctx context.Context) error {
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

// unmark deletes the markers from the target.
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
