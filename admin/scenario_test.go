package admin

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"codis/admin/admintest"
	"codis/migrate"
	"codis/migrate/keyspace"
	"codis/raftstore/topology"
	"codis/router/resp"
	"codis/router/resp/resptest"
)

var update = flag.Bool("update", false, "rewrite the recorded output")

// TestScenarios runs the scripts in testdata/scenario and compares the replies with the recorded ones. In a script, "n2> COMMAND"
// sends a command to a node, "! ARGS" is a directive (see applyDirective), "#" starts a comment, and all other lines are output.
func TestScenarios(t *testing.T) {
	files, err := filepath.Glob("testdata/scenario/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no scripts: %v", err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			script := resptest.ReadFile(t, file)
			got := runScript(t, string(script))
			if *update {
				if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
					t.Fatal(err)
				}
				return
			}
			if got != string(script) {
				t.Errorf("%s: the replies have changed (-update records them):\n%s", file, got)
			}
		})
	}
}

func runScript(t *testing.T, script string) string {
	servers := admintest.NewServers()
	cluster := newCluster(t, servers)
	var out strings.Builder
	for line := range strings.Lines(script) {
		line = strings.TrimRight(line, "\n")
		switch node, command, isCommand := strings.Cut(line, "> "); {
		case strings.HasPrefix(line, "#") || line == "":
			out.WriteString(line + "\n")
		case strings.HasPrefix(line, "! "):
			out.WriteString(line + "\n")
			applyDirective(t, cluster, servers, strings.Fields(line)[1:])
		case isCommand && cluster.nodes[node] != nil:
			out.WriteString(line + "\n")
			raw := cluster.nodes[node].ops.ServeRESP(t.Context(), "10.0.0.9:5000", split(command))
			reply := resptest.Parse(t, raw)
			render(&out, reply, 0)
		}
	}
	return out.String()
}

// applyDirective changes the simulated environment, such as the leader or a server's state.
func applyDirective(t *testing.T, c *cluster, s *admintest.Servers, args []string) {
	t.Helper()
	switch args[0] {
	case "leader": // leader n2|none
		c.Leader = strings.TrimPrefix(args[1], "none")
	case "forward-fails": // forward-fails n2
		c.nodes[args[1]].ForwardErr = errors.New("broken pipe")
	case "state": // state addr down
		s.List[args[1]].Health = health(args[2] + " refused")
	case "password": // password addr text
		s.List[args[1]].Password = args[2]
	case "keys": // keys addr key ...
		s.List[args[1]].Keys = args[2:]
	case "follows": // follows addr master
		s.List[args[1]].Follows = args[2]
	case "same-as": // same-as addr addr
		s.List[args[1]].RunID = s.List[args[2]].RunID
	case "hold", "migrate", "release", "done", "clean", "report": // see cluster.moverStep
		c.moverStep(t, args)
	case "live": // live n1 job keys rate
		p := topology.JobProgress{KeysPerSecond: float64(mustNumber(t, args[4])), Keys: mustNumber(t, args[3]), ETA: 7}
		c.nodes[args[1]].mover.live = map[uint64]topology.JobProgress{uint64(mustNumber(t, args[2])): p}
	case "check": // check name result text-with-dashes
		for _, n := range c.nodes {
			n.mover.checks = append(n.mover.checks, migrate.Check{From: 1, To: 2, Name: args[1], Result: migrate.Result(args[2]), Text: args[3]})
		}
	case "slot-keys": // slot-keys addr slot count
		s.List[args[1]].Slots[int(mustNumber(t, args[2]))] = mustNumber(t, args[3])
	case "left-over": // left-over addr slot epoch
		r := keyspace.Reserved{Name: "moved:" + args[2], Epoch: uint64(mustNumber(t, args[3]))}
		s.List[args[1]].Reserved = append(s.List[args[1]].Reserved, r)
	case "unreadable": // unreadable addr
		s.List[args[1]].KeysErr = errors.New(args[1] + ": SCAN: broken pipe")
	case "lease": // lease n2 0s
		d, err := time.ParseDuration(args[2])
		if err != nil {
			t.Fatal(err)
		}
		c.nodes[args[1]].Left = d
	default:
		t.Fatalf("unknown directive: %q", args)
	}
}

func mustNumber(tb testing.TB, arg string) int64 {
	tb.Helper()
	n, err := strconv.ParseInt(arg, 10, 64)
	if err != nil {
		tb.Fatal(err)
	}
	return n
}

// split splits a command at spaces. Two double quotes denote an empty argument.
func split(command string) [][]byte {
	var args [][]byte
	for arg := range strings.FieldsSeq(command) {
		args = append(args, []byte(strings.ReplaceAll(arg, `""`, "")))
	}
	return args
}

// render writes a reply as a tree, one value per line, each prefixed with its RESP type.
func render(out *strings.Builder, r resp.Reply, depth int) {
	indent := strings.Repeat("  ", depth+1)
	switch r.Kind {
	case resp.KindArray:
		fmt.Fprintf(out, "%s*%d\n", indent, len(r.Array))
		for _, e := range r.Array {
			render(out, e, depth+1)
		}
	case resp.KindNil:
		fmt.Fprintf(out, "%snil\n", indent)
	case resp.KindInteger:
		fmt.Fprintf(out, "%s:%d\n", indent, r.Int)
	case resp.KindSimple:
		fmt.Fprintf(out, "%s+%s\n", indent, r.Str)
	case resp.KindError:
		fmt.Fprintf(out, "%s-%s\n", indent, r.Str)
	default:
		text := strings.TrimRight(strings.ReplaceAll(string(r.Str), "\r\n", "\n"), "\n")
		for line := range strings.SplitSeq(text, "\n") {
			fmt.Fprintf(out, "%s$ %s\n", indent, line)
		}
	}
}

// moverStep commits one step of a migration: hold, migrate, release, done, clean or report.
func (c *cluster) moverStep(t *testing.T, args []string) {
	t.Helper()
	var job, start, end uint64
	if _, err := fmt.Sscan(args[1], &job); err != nil {
		t.Fatal(err)
	}
	var body topology.Body
	switch args[0] {
	case "hold": // hold job start end
		_, err := fmt.Sscan(args[2], &start)
		_, err2 := fmt.Sscan(args[3], &end)
		if err := errors.Join(err, err2); err != nil {
			t.Fatal(err)
		}
		j := c.Table.Jobs[job]
		if len(j.Moves) == 0 {
			t.Fatalf("there is no job %d: %+v", job, c.Table.Jobs)
		}
		move := j.Moves[0]
		for _, m := range j.Moves {
			if int(start) >= m.Start && int(end) <= m.End {
				move = m
			}
		}
		move.Start, move.End = int(start), int(end)
		body = topology.SlotsHold{Job: job, Moves: []topology.SlotMove{move}}
	case "report": // report job keys rate reason-with-dashes
		var keys int64
		var rate float64
		_, err := fmt.Sscan(args[2], &keys)
		_, err2 := fmt.Sscan(args[3], &rate)
		if err := errors.Join(err, err2); err != nil {
			t.Fatal(err)
		}
		reason := ""
		if len(args) > 4 {
			reason = args[4]
		}
		body = topology.JobReport{ID: job, Progress: topology.JobProgress{Keys: keys, Bytes: 10 * keys, KeysPerSecond: rate, ETA: 12}, Reason: reason}
	default:
		if len(c.Table.Jobs[job].Batches) == 0 {
			t.Fatalf("job %d has no batch: %+v", job, c.Table.Jobs)
		}
		epoch := c.Table.Jobs[job].Batches[0].Epoch
		body = map[string]topology.Body{
			"migrate": topology.SlotsMigrate{Job: job, Epoch: epoch}, "release": topology.SlotsRelease{Job: job, Epoch: epoch},
			"done": topology.SlotsDone{Job: job, Epoch: epoch}, "clean": topology.SlotsCleaned{Job: job, Epoch: epoch},
		}[args[0]]
	}
	if err := c.Apply(topology.Command{Who: "mover", Body: body}).Err(); err != nil {
		t.Fatal(err)
	}
}
