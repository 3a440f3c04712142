package trial

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"codis/router/resp"
	"codis/testdata/lab"
	"codis/testdata/lab/ledger"
)

// client is connected to one node at a time, and switches to a random node after an error.
type client struct {
	nodes   []string
	db      int
	timeout time.Duration
	random  *rand.Rand

	conn *resp.Client
	left int // commands remaining before the next switch
}

// connect opens a connection if necessary. It returns false if ctx is canceled.
func (c *client) connect(ctx context.Context) bool {
	for c.conn == nil || c.left <= 0 {
		c.close()
		if ctx.Err() != nil {
			return false
		}
		conn, err := resp.Dial(ctx, resp.ClientOptions{Addr: c.nodes[c.random.IntN(len(c.nodes))], DB: c.db,
			DialTimeout: time.Second, Timeout: c.timeout})
		if err != nil {
			lab.Sleep(ctx, 10*time.Millisecond)
			continue
		}
		c.conn, c.left = conn, 300
	}
	c.left--
	return true
}

func (c *client) close() {
	if c.conn != nil {
		c.conn.Close()
		c.conn = nil
	}
}

// do sends one command. It takes no context, because abandoned commands make the history harder to check.
func (c *client) do(cmd []string) (resp.Reply, ledger.Outcome) {
	reply, err := c.conn.Do(context.Background(), cmd...)
	outcome := ledger.OutcomeOf(err)
	if outcome == ledger.Failed { // back off and try another node
		c.left = 0
		time.Sleep(5 * time.Millisecond)
	} else if err != nil && !errors.As(err, new(*resp.ServerError)) {
		c.close()
		reply = resp.Reply{}
	}
	return reply, outcome
}
