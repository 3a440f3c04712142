package sim

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"time"

	"codis/admin"
	"codis/raftstore/topology"
	"codis/router/resp"
)

const operatorName = "operator"

// action is one step of the operator, who uses the node on the machine at, or any ready one if that is nil.
type action struct {
	*world
	at     *machine
	step   Step
	random *rand.Rand
}

// operations are the operator's actions. A refusal is not a violation.
var operations = map[string]func(a action){
	"switchover": func(a action) {
		g := locked(a.world, func() topology.Group { return a.pickGroup(a.step, a.random) })
		a.run("CODIS.GROUP PROMOTE %d %s", g.ID, pickReplica(a.random, g.Local()))
	},
	"migrate": func(a action) {
		first := a.random.IntN(4) * 256
		if s := a.current(); s.Slots[first].Group == a.step.Group && s.Slots[first^512].Group != a.step.Group { // the step concerns the target
			first ^= 512
		}
		a.run("CODIS.MIGRATE %d %d %d", first, first+255, a.current().Slots[first].Group%len(a.current().Groups)+1)
	},
	"rule": func(a action) {
		if _, exists := a.current().Rule("objects"); exists {
			a.run("CODIS.COLOCATE DEL objects")
		} else {
			a.run("CODIS.COLOCATE ADD objects SEPARATOR : PREFIX %s", objectPrefix)
		}
	},
	"cancel": func(a action) {
		for id, job := range a.current().Jobs {
			if !job.State.Finished() {
				a.run("CODIS.JOB %d CANCEL", id)
			}
		}
	},
	"scale": func(a action) {
		a.run("CODIS.SCALE GROUPS %d REPLICAS %d", 1+a.random.IntN(3), max(a.Durability, a.random.IntN(3)))
	},
	"restart":  func(a action) { a.run("CODIS.SERVER RESTART") },
	"transfer": func(a action) { a.run("CODIS.NODE TRANSFER %s", a.node()) },
	"rotate":   func(a action) { a.run("CODIS.SECRET ROTATE %s", pick(a.random, "cluster", "servers")) },
	"remove": func(a action) { // a node that is down, or a healthy one
		if s := a.current(); s.Voters() > 2 && len(s.Nodes) == a.Machines+a.Standby {
			a.follow(nil, [][]string{{"CODIS.NODE", "REMOVE", a.node(), "FORCE"}})
		}
	},
	"drain": func(a action) {
		id := a.node()
		a.run("CODIS.NODE DRAIN %s", id)
		time.Sleep(10 * time.Second)
		a.run("CODIS.NODE UNDRAIN %s", id)
	},
	"promote-site": func(a action) { a.run("CODIS.SITE PROMOTE %s", a.current().Sites.Standby) },
	"take-over": func(a action) {
		site := a.current().Sites.Standby
		if at := slices.IndexFunc(a.originals, func(m *machine) bool { return m.site == site }); at >= 0 {
			a.at = a.originals[at]
			a.run("CODIS.SITE PROMOTE %s FORCE", site)
		}
	},
	"remedy": func(a action) {
		m := pick(a.random, a.originals...)
		if suggested := a.suggestions(m, false); suggested != nil {
			a.follow(m, pick(a.random, suggested...))
		}
	},
}

func (w *world) begin(step Step, r *rand.Rand) action {
	a := action{world: w, step: step, random: r}
	if step.Target != "" {
		w.do(func() { a.at = w.victims(step, r)[0].machine })
	}
	return a
}

// node returns the ID of the node that the step concerns.
func (a action) node() string {
	return fmt.Sprint("n", cmp.Or(a.step.Node, 1+a.random.IntN(a.Machines+a.Standby)))
}

// run executes a command, and retries it as often as the step says. Its errors are in the timeline.
func (a action) run(format string, args ...any) {
	for try := 0; a.command(a.at, strings.Fields(fmt.Sprintf(format, args...))...) != nil && try < a.step.Retries; try++ {
		time.Sleep(time.Duration(a.random.Int64N(int64(2 * time.Second))))
	}
}

func (w *world) pickGroup(step Step, r *rand.Rand) topology.Group {
	id := pick(r, slices.Sorted(maps.Keys(w.state.Groups))...)
	if g, exists := w.state.Groups[step.Group]; exists {
		return g
	}
	return w.state.Groups[id]
}

// pickReplica returns the master if there is no replica.
func pickReplica(r *rand.Rand, g topology.Group) string {
	replicas := slices.DeleteFunc(slices.Clone(g.Servers), func(v topology.Server) bool { return v.Addr == g.Master })
	if len(replicas) == 0 {
		return g.Master
	}
	return pick(r, replicas...).Addr
}

// command runs an admin command on a machine, or on any ready one if at is nil, and adds it to the timeline.
func (w *world) command(at *machine, args ...string) error {
	w.note("operator: %s", strings.Join(args, " "))
	_, err := w.call(at, args...)
	if err != nil {
		w.note("operator: %s: %v", strings.Join(args, " "), err)
		w.do(func() { w.fire("refused") })
	}
	return err
}

func (w *world) call(at *machine, args ...string) (resp.Reply, error) {
	x := locked(w, func() *proxy {
		if at != nil {
			return at.proxy()
		}
		for _, m := range append([]*machine{w.leader}, w.machines...) {
			if m != nil && m.proxy() != nil && m.proxy().UsersConfirmed() && m.proxy().cfg.State().ClusterID == w.state.ClusterID {
				return m.proxy()
			}
		}
		return nil
	})
	if x == nil || !x.process.Running() {
		return resp.Reply{}, errors.New("no node is reachable")
	}
	ctx, cancel := context.WithTimeout(x.ctx, time.Minute)
	defer cancel()
	request := make([][]byte, len(args))
	for i, arg := range args {
		request[i] = []byte(arg)
	}
	reply, _, err := resp.ParseReply(x.admin.ServeRESP(ctx, operatorName, request))
	return reply, errors.Join(err, reply.Err())
}

func (w *world) overview(at *machine) (o admin.Overview, err error) {
	reply, err := w.call(at, "CODIS.JSON", "CODIS.INFO")
	return o, errors.Join(err, json.Unmarshal(reply.Str, &o))
}

// advice matches a command in the text of a history entry.
var advice = regexp.MustCompile(`CODIS\.(GROUP|FSCK|JOB|NODE|SERVER|SITE)( [A-Z]+\b| \d+\b| \S+:\d+\b| n\d+\b| east| west)+`)

// suggestions returns the remedies of a node's problems, and the commands in its recent history. Each is a list of commands. With
// first, it returns only the preferred remedy of each problem.
func (w *world) suggestions(at *machine, first bool) (list [][][]string) {
	o, _ := w.overview(at)
	for _, warning := range o.Warnings {
		if warning.Remedy == nil || first && warning.Level == "notice" {
			continue
		}
		options := [][][]string{warning.Remedy.Commands}
		for _, alternative := range warning.Remedy.Alternatives {
			options = append(options, alternative.Commands)
		}
		if options = slices.DeleteFunc(options, func(commands [][]string) bool { return commands == nil }); first {
			options = options[:min(1, len(options))]
		}
		list = append(list, options...)
	}
	for _, change := range o.Recent {
		if command := advice.FindString(change.What); command != "" && !first && time.Since(time.UnixMilli(change.At)) < recovery {
			list = append(list, [][]string{strings.Fields(command)})
		}
	}
	return list
}

// follow runs a remedy. Some declare a machine or a group lost, which the operator then cannot blame on the cluster.
func (w *world) follow(at *machine, commands [][]string) {
	for _, args := range commands {
		if err := w.command(at, args...); err == nil && len(args) > 1 && slices.Contains([]string{"RECREATE", "REMOVE", "SKIP-STANDBY"}, args[1]) {
			w.do(func() {
				for _, v := range w.ledger.writes {
					v.durable, v.excused = false, v.excused || args[1] == "RECREATE"
				}
			})
		}
	}
}
