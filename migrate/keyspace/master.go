package keyspace

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"codis/migrate/mover"
	"codis/migrate/redis"
	"codis/router/resp"
)

// Master is a group's master, and the Guard for changes of its keys.
type Master struct {
	Target redis.Target
	Guard  Guard
}

// master is a connection to a Master.
type master struct {
	Master
	c      *resp.Client
	db     int
	reader *mover.Transfer // see readerFor
	// connected is how many replicas are connected. WAIT counts all of them, even those
	// that do not belong to the group. replicas is how many must have what is written.
	connected, replicas int
}

// waitReplicas is how long replicas may take to have what was written. It is less than the
// time that a call may take, or nobody would hear how many have it.
const waitReplicas = 4 * time.Second

// errReplicas is returned when replicas take longer than waitReplicas.
var errReplicas = errors.New("no key is deleted until all replicas have acknowledged the writes; see CODIS.GROUPS")

// master returns the connection to a group's master.
func (b *bringer) master(ctx context.Context, group int) (*master, error) {
	if m := b.masters[group]; m != nil {
		return m, nil
	}
	at, ok := b.Masters[group]
	if !ok {
		return nil, fmt.Errorf("there is no group %d", group)
	}
	c, err := redis.Dial(ctx, at.Target)
	if err != nil {
		return nil, err
	}
	m := &master{Master: at, c: c}
	r, err := c.Do(ctx, "INFO", "replication")
	if err == nil {
		m.connected, err = strconv.Atoi(resp.ParseInfo(r.Text())["connected_slaves"])
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	b.masters[group] = m
	return m, nil
}

func (b *bringer) close() {
	if b.source != nil {
		b.source.Close()
	}
	for _, m := range b.masters {
		m.c.Close()
	}
}

// at selects a database.
func (m *master) at(ctx context.Context, db int) error {
	if m.db == db {
		return nil
	}
	if _, err := m.c.Do(ctx, "SELECT", strconv.Itoa(db)); err != nil {
		return fmt.Errorf("database %d: %w", db, err)
	}
	m.db = db
	return nil
}

// run runs a script in a database under a permit.
func (m *master) run(ctx context.Context, db int, s script) (resp.Reply, error) {
	if err := m.at(ctx, db); err != nil {
		return resp.Reply{}, err
	}
	r, err := permitted(ctx, m.c, m.Guard, func(p Permit) script {
		m.replicas = max(p.Replicas, m.connected)
		return s
	})
	if err == nil && r.Int == claimed {
		err = fmt.Errorf("%s: %w", m.c.Addr(), errClaimed)
	}
	return r, err
}

// wait returns when all replicas have what this connection has written.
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
