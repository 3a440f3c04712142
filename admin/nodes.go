package admin

import (
	"context"
	"crypto/rand"
	"time"

	"codis/admin/internal/operation"
	"codis/raftstore"
	"codis/raftstore/topology"
)

func nodeOperations() []Operation {
	return []Operation{{
		Name: "CODIS.NODES", HTTP: "nodes GET /nodes", Do: operation.Read((*Ops).nodes),
		Help: "List the nodes",
		About: "UP shows whether the node renews its lease, which it needs to serve requests. READY, OPS/S, P99 and CLIENTS are\n" +
			"self-reported. RENEWED is its last contact with the leader, and ACKED is the topology epoch that it uses.",
		Examples: []string{"codis nodes", "codis nodes --addr 10.0.0.1:19000,10.0.0.2:19000"},
	}, {
		Name: "CODIS.NODE", Sub: "REMOVE", HTTP: "removeNode DELETE /nodes/{id}", Do: operation.Change((*Ops).nodeRemove),
		Help: "Permanently remove a node from the cluster",
		About: "A running node stops participating. To let it rejoin, run codis node reset on its machine.\n" +
			"After codis recover, this also stops waiting for a lost node, so that its managed servers are replaced.",
		Examples: []string{"codis node remove n3", "codis node remove n3 --force"},
	}, {
		Name: "CODIS.NODE", Sub: "TRANSFER", HTTP: "transfer POST /nodes/{id}/transfer", Do: operation.Change((*Ops).nodeTransfer),
		Help:     "Transfer leadership to a voter",
		Examples: []string{"codis node transfer n2"},
	}, {
		Name: "CODIS.NODE", Sub: "TOKEN", HTTP: "makeToken POST /tokens", Admin: true, Do: operation.Change((*Ops).nodeToken),
		Help: "Create a join token",
		About: "Start one new node with --join and --token before the token expires. It receives the cluster secret and stores\n" +
			"it in its data directory. Only a hash of the token is stored, so it cannot be shown again.",
		Examples: []string{"codis node token", "codis node token --valid 15m > token", "codis start --addr 10.0.0.2:19000 --join 10.0.0.1:19000 --token-file token"},
	}}
}

// Node is a row of CODIS.NODES.
type Node struct {
	operation.Named
	ID       string `json:"id"`
	Role     string `json:"role" enum:"leader,voter,nonvoter"`
	Voter    bool   `json:"voter" resp:"-"`
	Addr     string `json:"addr" doc:"Client address"`
	PeerAddr string `json:"peer_addr"`
	HTTPAddr string `json:"http_addr"`
	Zone     string `json:"zone"`
	Site     string `json:"site,omitempty" resp:"-"`
	Version  string `json:"version"`
	JoinedAt int64  `json:"joined_at" doc:"Unix milliseconds"`
	Self     bool   `json:"self" doc:"Whether this is the queried node"`
	// The lease fields are known only to the leader.
	RenewedMSAgo *int64  `json:"renewed_ms_ago" resp:"renewed-ms" doc:"Time since the last lease renewal; this and the next three fields are null if the leader is unreachable"`
	AckedEpoch   *uint64 `json:"acked_epoch" resp:"acked" doc:"Topology epoch that the node uses"`
	LeaseLeftMS  *int64  `json:"lease_left_ms" resp:"lease-ms"`
	Up           *bool   `json:"up" doc:"Whether it renews its lease"`
	Figures
}

// Figures holds a node's self-reported metrics for the last few seconds. They are sent as JSON with each lease renewal. Unknown
// values are nil.
type Figures struct {
	Ready           *bool    `json:"ready" doc:"Self-reported, like the following fields; null until the node reports"`
	OpsPerSecond    *float64 `json:"ops_per_second" doc:"Requests per second over the last few seconds"`
	ErrorsPerSecond *float64 `json:"errors_per_second" doc:"Error replies per second"`
	P50Micros       *float64 `json:"p50_us" doc:"Median latency in microseconds"`
	P99Micros       *float64 `json:"p99_us" doc:"99th percentile latency in microseconds"`
	Clients         *float64 `json:"clients" doc:"Client connections"`
	MemoryBytes     *float64 `json:"memory_bytes" resp:"memory" doc:"Resident memory of the node"`
	UptimeSeconds   *float64 `json:"uptime_s" resp:"uptime"`

	CertificateExpiresAt *int64 `json:"certificate_expires_at" resp:"-" doc:"Expiry of its TLS certificate, in Unix milliseconds; null if it has none"`
	// Errors is a pointer so that Figures stays comparable.
	Errors *List[ErrorRate] `json:"errors" doc:"Error replies by code, most frequent first"`
}

// nodes lists all nodes in ID order. A follower queries the leader for leases and metrics.
func (o *Ops) nodes(ctx context.Context, who Caller, _ none) (List[Node], error) {
	state, status := o.cfg.Store.State(), o.cfg.Store.Status()
	reports, leaders := o.cfg.Reports(), map[string]Node{}
	if status.Nodes == nil {
		var rows []Node
		o.queryLeaderJSON(ctx, who, "CODIS.NODES", &rows) // if the query fails, the fields that only the leader knows stay null
		for _, n := range rows {
			leaders[n.ID] = n
		}
	}
	var list List[Node]
	for _, id := range sortedKeys(state.Nodes) {
		n, fromLeader := state.Nodes[id], leaders[id]
		row := Node{ID: id, Role: "nonvoter", Voter: n.Voter, Addr: n.Addr, PeerAddr: n.PeerAddr, HTTPAddr: n.HTTPAddr, Zone: n.Zone, Site: n.Site,
			Version: n.Version, JoinedAt: n.JoinedAt, Self: id == status.ID,
			RenewedMSAgo: fromLeader.RenewedMSAgo, AckedEpoch: fromLeader.AckedEpoch, LeaseLeftMS: fromLeader.LeaseLeftMS, Up: fromLeader.Up, Figures: fromLeader.Figures}
		switch {
		case id == status.LeaderID:
			row.Role = "leader"
		case n.Voter: // use the topology: Raft's configuration lists a voter before its promotion is final
			row.Role = "voter"
		}
		if lease, ok := status.Nodes[id]; ok {
			age, left, up := lease.Age.Milliseconds(), lease.Left.Milliseconds(), lease.Age <= state.Settings.Duration("lease")
			row.RenewedMSAgo, row.LeaseLeftMS, row.AckedEpoch, row.Up = &age, &left, orNull(lease.Acked), &up
		}
		if f, ok := reports[id]; ok {
			row.Figures = f
		}
		if row.Self {
			row.Figures = o.cfg.Figures()
		}
		if row.Up != nil && !*row.Up { // a dead node's last report is stale
			row.Figures = Figures{}
		}
		list = append(list, row)
	}
	return list, nil
}

// Totals aggregates the metrics of all nodes. Percentiles cannot be summed, so they come from the slowest node.
type Totals struct {
	Nodes           int             `json:"nodes" doc:"Number of nodes included"`
	OpsPerSecond    *float64        `json:"ops_per_second" doc:"Requests per second over the last few seconds"`
	ErrorsPerSecond *float64        `json:"errors_per_second" doc:"Error replies per second"`
	P50Micros       *float64        `json:"p50_us" doc:"Median latency in microseconds"`
	P99Micros       *float64        `json:"p99_us" doc:"99th percentile latency in microseconds"`
	Clients         *float64        `json:"clients" doc:"Client connections"`
	MemoryBytes     *float64        `json:"memory_bytes" doc:"Resident memory of the nodes"`
	Keys            *int64          `json:"keys" doc:"Total keys on all masters"`
	Data            *int64          `json:"data_bytes" doc:"Total memory used by all masters, including buffers and overhead"`
	Errors          List[ErrorRate] `json:"errors" doc:"Error replies by code, most frequent first"`
}

// TotalsOf aggregates the metrics of the nodes that have reported any.
func TotalsOf(nodes []Node) *Totals {
	t := &Totals{}
	sum := func(a, b float64) float64 { return a + b }
	worst := func(a, b float64) float64 { return max(a, b) }
	add := func(into **float64, n *float64, with func(a, b float64) float64) {
		if *into != nil && n != nil {
			both := with(**into, *n)
			n = &both
		}
		if n != nil {
			*into = n
		}
	}
	for _, n := range nodes {
		if n.Figures == (Figures{}) {
			continue
		}
		t.Nodes++
		add(&t.OpsPerSecond, n.OpsPerSecond, sum)
		add(&t.ErrorsPerSecond, n.ErrorsPerSecond, sum)
		add(&t.Clients, n.Clients, sum)
		add(&t.MemoryBytes, n.MemoryBytes, sum)
		if n.Errors != nil {
			t.Errors = SumErrors(t.Errors, *n.Errors)
		}
		add(&t.P50Micros, n.P50Micros, worst)
		add(&t.P99Micros, n.P99Micros, worst)
	}
	return t
}

type nodeRemoval struct {
	ID    string `syntax:"id" json:"id" doc:"Node"`
	Force bool   `syntax:"[FORCE]" json:"force" doc:"Remove the node even if it runs managed servers, if the rest would lose quorum, or if it is unreachable and on-quorum-loss is serve; still requires a leader"`
}

func (o *Ops) nodeRemove(ctx context.Context, who Caller, r nodeRemoval) (done Notes, err error) {
	if o.cfg.Store.State().Awaits(r.ID) {
		done.Addf("the cluster no longer waits for node %s, and replaces its managed servers", r.ID)
		return done, o.cfg.Store.RemoveNode(ctx, raftstore.Removal{ID: r.ID, Who: who.Name})
	}
	if err := o.knownNode(r.ID); err != nil {
		return done, err
	}
	if err := o.checkVacant(r.ID); err != nil && !r.Force {
		return done, err
	}
	led, loss := r.ID == o.cfg.Store.Status().LeaderID, o.journalLoss(ctx, r.ID)
	if err := o.cfg.Store.RemoveNode(ctx, raftstore.Removal{ID: r.ID, Who: who.Name, Force: r.Force}); err != nil {
		return done, err
	}
	done.Addf("node %s is no longer a member; stop it if it is running. To let it rejoin, run codis node reset on its machine", r.ID)
	if loss != "" {
		done.Addf("%s", loss)
	}
	leader := o.cfg.Store.Status().LeaderID
	next, known := o.cfg.Store.State().Nodes[leader]
	known = known && leader != r.ID
	switch {
	case led && known:
		done.Addf("it was the leader; the new leader is node %s", leader)
	case led:
		done.Addf("it was the leader; a new one will be elected within seconds")
	}
	if who.uses(r.ID) && known {
		done.Addf("you are connected to it: reconnect to another node, such as %s", next.Addr)
	} else if who.uses(r.ID) {
		done.Addf("you are connected to it: reconnect to another node")
	}
	return done, nil
}

type nodeTransfer struct {
	ID string `syntax:"id" json:"id" doc:"Node"`
}

func (o *Ops) nodeTransfer(ctx context.Context, _ Caller, r nodeTransfer) (done Notes, err error) {
	if err := o.knownNode(r.ID); err != nil {
		return done, err
	}
	if r.ID == o.cfg.Store.Status().LeaderID {
		done.Addf("node %s is already the leader", r.ID)
		return done, nil
	}
	return done, o.cfg.Store.TransferLeadership(ctx, r.ID)
}

// The default and maximum lifetimes of a join token.
const (
	tokenTime    = time.Hour
	maxTokenTime = 7 * 24 * time.Hour
)

type nodeToken struct {
	Valid    string `syntax:"[VALID time]" json:"valid" doc:"Expire the token after this duration, such as 15m; default 1h, maximum 168h"`
	Reusable bool   `syntax:"[REUSABLE]" json:"reusable" doc:"Create a token for codis join, which admits any number of nodes and also gives them the client and admin passwords"`
}

func (r nodeToken) Validate() error {
	if r.Valid == "" {
		return nil
	}
	if d, err := time.ParseDuration(topology.NormalDuration(r.Valid)); err != nil || d < time.Second || d > maxTokenTime {
		return operation.BadArg("%s is not a duration from 1s to 7d, such as 15m or 12h", operation.Quote(r.Valid))
	}
	return nil
}

// Token is a newly created join token.
type Token struct {
	operation.Named
	Token string `json:"token" doc:"Value for the new node's --token"`
	Until int64  `json:"until" doc:"Unix milliseconds"`
	Join  string `json:"join,omitempty" resp:"-" doc:"Argument of codis join, for a reusable token: the token, an @ and the address of a node"`
}

func (o *Ops) nodeToken(ctx context.Context, who Caller, r nodeToken) (Token, error) {
	if !o.cfg.PeerSecret {
		return Token{}, operation.BadArg("this single-machine cluster has no secret, so a new node needs only --join")
	}
	valid := tokenTime
	if d, err := time.ParseDuration(topology.NormalDuration(r.Valid)); err == nil { // fails only if Valid is empty; Validate has checked it
		valid = d
	}
	made := Token{Token: topology.NewToken(rand.Text()), Until: time.Now().Add(valid).UnixMilli()}
	name, key, err := topology.ReadToken(made.Token)
	if err != nil {
		return Token{}, err
	}
	if err := o.propose(ctx, who, topology.TokenAdd{Name: name, Key: key, Until: made.Until, Reusable: r.Reusable}); err != nil {
		return Token{}, err
	}
	if r.Reusable {
		made.Join = made.Token + "@" + o.cfg.Store.State().Nodes[o.cfg.Store.Status().ID].Addr
	}
	return made, nil
}

// knownNode returns a NONODE error if the node does not exist.
func (o *Ops) knownNode(id string) error {
	if _, ok := o.cfg.Store.State().Nodes[id]; !ok {
		return operation.Refuse(topology.CodeNoNode, "CODIS.NODES lists them", "node %s does not exist", operation.Quote(id))
	}
	return nil
}
