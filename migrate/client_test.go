package migrate

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"time"

	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

// node is a minimal router. It routes by one table, drains its requests before adopting the next, and blocks requests for paused
// slots.
type node struct {
	id    string
	store *memStore

	mu    sync.RWMutex // read-locked while a request is in flight
	state *topology.State
}

func newNode(tb testing.TB, id string, store *memStore) *node {
	n := &node{id: id, store: store, state: store.State()}
	store.ack(id, n.state.Epoch)
	changed, unsubscribe := store.Subscribe()
	stop := make(chan struct{})
	var done sync.WaitGroup
	done.Go(func() {
		for {
			select {
			case <-changed:
			case <-stop:
				return
			}
			s := store.State()
			n.mu.Lock()
			n.state = s
			n.mu.Unlock()
			store.ack(id, s.Epoch)
		}
	})
	tb.Cleanup(func() { close(stop); done.Wait(); unsubscribe() })
	return n
}

// user is a client of a node, with its own server connections.
type user struct {
	tb    testing.TB
	n     *node
	rng   *rand.Rand
	conns map[string]*resp.Client
	model map[string]string // expected value of each key; "" if absent
	held  time.Duration     // longest request latency
}

func newUser(tb testing.TB, n *node, seed uint64) *user {
	return &user{tb: tb, n: n, rng: rand.New(rand.NewPCG(seed, 1)), conns: map[string]*resp.Client{}, model: map[string]string{}}
}

func (u *user) conn(group, db int) *resp.Client {
	key := fmt.Sprint(u.n.state.Groups[group].Master, "/", db)
	c := u.conns[key]
	if c == nil {
		var err error
		c, err = resp.Dial(context.Background(), resp.ClientOptions{
			Addr: u.n.state.Groups[group].Master, DB: db, Name: "codis:" + u.n.id, Timeout: 20 * time.Second})
		if err != nil {
			u.tb.Fatal(err)
		}
		u.conns[key] = c
	}
	return c
}

func (u *user) close() {
	for _, c := range u.conns {
		c.Close()
	}
}

// do sends a single-key request, waiting while the key's slot is paused.
func (u *user) do(db int, key string, args ...string) (resp.Reply, error) {
	began := time.Now()
	slot := topology.SlotOf([]byte(key))
	for {
		reply, ok, err := u.try(key, db, args)
		if ok || err != nil {
			u.held = max(u.held, time.Since(began))
			return reply, err
		}
		if time.Since(began) > resptest.Patience {
			return reply, fmt.Errorf("slot %d is still paused: %+v", slot, u.n.store.State().Slots[slot])
		}
		time.Sleep(time.Millisecond) // poll for a table change
	}
}

func (u *user) try(key string, db int, args []string) (_ resp.Reply, ok bool, err error) {
	u.n.mu.RLock()
	defer u.n.mu.RUnlock()
	slot := u.n.state.Placement().Slot(db, []byte(key))
	s := u.n.state.Slots[slot]
	if u.n.state.HeldBy(slot) != 0 {
		return resp.Reply{}, false, nil
	}
	r, err := u.conn(s.Group, db).Do(context.Background(), args...)
	return r, true, err
}

// step sends a random request for one of the user's keys and checks the reply against the model.
func (u *user) step(name string, keys int) {
	i := u.rng.IntN(keys)
	key, db := name+":"+strconv.Itoa(i), (i%3)*7
	id := strconv.Itoa(db) + "/" + key
	want := u.model[id]
	check := func(r resp.Reply, err error, want string) {
		if err != nil || r.Text() != want {
			u.tb.Errorf("%s: %q %v, want %q; slot %+v", id, r.Text(), err, want, u.n.store.State().Slots[topology.SlotOf([]byte(key))])
		}
	}
	switch u.rng.IntN(6) {
	case 0, 1:
		r, err := u.do(db, key, "GET", key)
		check(r, err, want)
	case 2:
		value := strconv.FormatUint(u.rng.Uint64(), 36)
		cmd := []string{"EVAL", setUntil, "1", key, value, strconv.Itoa(4_000_000_000_000 + i)}
		r, err := u.do(db, key, cmd...)
		check(r, err, "OK")
		u.model[id] = value
	case 3:
		r, err := u.do(db, key, "APPEND", key, "+")
		check(r, err, strconv.Itoa(len(want)+1))
		u.model[id] = want + "+"
	case 4:
		r, err := u.do(db, key, "DEL", key)
		check(r, err, map[bool]string{true: "1", false: "0"}[want != ""])
		delete(u.model, id)
	case 5:
		r, err := u.do(db, key, "EXISTS", key)
		check(r, err, map[bool]string{true: "1", false: "0"}[want != ""])
	}
}

// setUntil sets a key with an absolute expiry. Unlike SET PXAT, it works before Redis 6.2.
const setUntil = `local ok = redis.call('SET', KEYS[1], ARGV[1]); redis.call('PEXPIREAT', KEYS[1], ARGV[2]); return ok`
