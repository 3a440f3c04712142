package keyspace

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"codis/migrate/mover"
	"codis/migrate/redis"
	"codis/router/resp"
)

// Master is a group's master together with the Guard that permits changes to its keys.
type Master struct {
	Target redis.Target
	Guard  Guard
	// Remote lists the replicas at other sites. Those that have stopped acknowledging are not waited for.
	Remote []string
}

// master is an open connection to a Master.
type master struct {
	Master
	c      *resp.Client
	db     int
	reader *mover.Transfer // see readerFor
	// connected is the number of connected replicas, including external ones, which WAIT also counts. replicas is the number that
	// must acknowledge each write.
	connected, replicas int
}

// waitReplicas is the timeout of WAIT. It is shorter than the call timeout, so that the reply still arrives.
const waitReplicas = 4 * time.Second

// errReplicas is returned when replicas take longer than waitReplicas.
var errReplicas = errors.New("no key is deleted until all replicas have acknowledged the writes; see CODIS.GROUPS")

// master returns the connection to a group's master, dialing it if necessary.
func (b *rescuer) master(ctx context.Context, group int) (*master, error) {
	if m := b.masters[group]; m != nil {
		return m, nil
	}
	selectDB, ok := b.Masters[group]
	if !ok {
		return nil, fmt.Errorf("there is no group %d", group)
	}
	c, err := redis.Dial(ctx, selectDB.Target)
	if err != nil {
		return nil, err
	}
	m := &master{Master: selectDB, c: c}
	r, err := c.Do(ctx, "INFO", "replication")
	if err == nil {
		info := resp.ParseInfo(r.Text())
		m.connected, err = strconv.Atoi(info["connected_slaves"])
		for _, addr := range redis.Stalled(info) {
			if slices.Contains(m.Remote, addr) {
				m.connected--
			}
		}
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	b.masters[group] = m
	return m, nil
}

func (b *rescuer) close() {
	if b.source != nil {
		b.source.Close()
	}
	for _, m := range b.masters {
		m.c.Close()
	}
}

// selectDB selects a database unless it is already selected.
func (m *master) selectDB(ctx context.Context, db int) error {
	if m.db == db {
		return nil
	}
	if _, err := m.c.Do(ctx, "SELECT", strconv.Itoa(db)); err != nil {
		return fmt.Errorf("database %d: %w", db, err)
	}
	m.db = db
	return nil
}

// run runs a script in a database while holding a Permit from the Guard.
func (m *master) run(ctx context.Context, db int, s script) (resp.Reply, error) {
	if err := m.selectDB(ctx, db); err != nil {
		return resp.Reply{}, err
	}
	r, err := runPermitted(ctx, m.c, m.Guard, func(p Permit) script {
		m.replicas = max(p.Replicas, m.connected)
		return s
	})
	if err == nil && r.Int == claimed {
		err = fmt.Errorf("%s: %w", m.c.Addr(), errClaimed)
	}
	return r, err
}

// wait blocks until all replicas have acknowledged this connection's writes.
func (m *master) wait(ctx context.Context) error {
	if m.replicas == 0 {
		return nil
	}
	r, err := m.c.Do(ctx, "WAIT", strconv.Itoa(m.replicas), strconv.FormatInt(waitReplicas.Milliseconds(), 10))
	if err == nil && r.Int < int64(m.replicas) {
		err = fmt.Errorf("%s: %d of %d replicas: %w", m.c.Addr(), r.Int, m.replicas, errReplicas)
	}
	return err
}
