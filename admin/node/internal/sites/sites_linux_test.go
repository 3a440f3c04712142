package sites_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"codis/admin"
	"codis/admin/node/internal/nodetest"
	"codis/testdata/lab/link"
)

// world is a cluster with managed servers at the sites east and west, and the link between them.
type world struct {
	*nodetest.Site
	link *link.Link
	// at holds the node IDs by site.
	at map[string][]string
}

func newWorld(t *testing.T) *world {
	w := &world{Site: nodetest.NewSite(t), link: link.New(), at: map[string][]string{}}
	t.Cleanup(w.link.Close)
	return w
}

// add starts nodes at a site. Without a label, they start without --site.
func (w *world) add(site string, count int, labelled bool, more func() []string) {
	for range count {
		p := w.AddWith(4, func(p *nodetest.Process) (flags []string) {
			nodetest.Must(w.T, w.link.AddNode(site, p.Node, 10))
			if !labelled {
				p.DeleteFlag("--site")
			}
			if more != nil {
				flags = more()
			}
			return flags
		})
		if w.at[site] = append(w.at[site], p.ID); len(w.Nodes) == 1 {
			w.Relax()
		}
	}
}

func (w *world) addrs(site string) (addrs []string) {
	for _, id := range w.at[site] {
		addrs = append(addrs, w.Nodes[id].Addr)
	}
	return addrs
}

// run runs a command line on the nodes of one site.
func (w *world) run(site, line string) string {
	w.T.Helper()
	return codis(w.T, 0, strings.Join(w.addrs(site), ","), line)
}

// codis runs a command line, and requires an exit code. It retries while there is no leader.
func codis(t *testing.T, want int, addrs, line string) (out string) {
	t.Helper()
	code := 0
	nodetest.WaitFor(t, "a leader", func() error {
		if code, out = nodetest.RunBinary(t, append(strings.Fields(line), "--addr", addrs)...); code != 0 && strings.Contains(out, string(admin.CodeNoLeader)) {
			return errors.New(out)
		}
		return nil
	})
	if t.Logf("codis %s\n%s", line, out); code != want {
		t.Fatalf("got exit code %d, want %d", code, want)
	}
	return out
}

func read[T any](t *testing.T, addr string, command ...string) (result T) {
	t.Helper()
	nodetest.Must(t, json.Unmarshal(nodetest.Retry(t, addr, append([]string{"CODIS.JSON"}, command...)...).Str, &result))
	return result
}

// awaitSite waits until a node's view of a site meets a condition.
func awaitSite(t *testing.T, addr, name, what string, ok func(admin.Site) bool) (site admin.Site) {
	t.Helper()
	nodetest.WaitFor(t, "site "+name+" "+what, func() error {
		all := read[admin.Sites](t, addr, "CODIS.SITES")
		for _, site = range all.Sites {
			if site.Name == name && ok(site) {
				return nil
			}
		}
		text, _ := json.Marshal(all)
		return errors.New(string(text))
	})
	return site
}

func connected(s admin.Site) bool {
	return s.CanTakeOver && !slices.ContainsFunc(s.Groups, func(g admin.SiteGroup) bool { return !g.Connected })
}

// wantLayout waits until each group has a master and a replica at the primary site, and one replica at the other.
func (w *world) wantLayout(primary, standby string) {
	w.T.Helper()
	want := slices.Sorted(slices.Values([]string{"master at " + primary, "replica at " + primary, "replica at " + standby}))
	nodetest.WaitFor(w.T, "the layout", func() error { // a fleet is also settled while a site has yet to report
		for _, g := range read[[]admin.Group](w.T, w.addrs(primary)[0], "CODIS.GROUPS") {
			var got []string
			for _, s := range g.Servers {
				got = append(got, s.Role+" at "+s.Site)
			}
			if slices.Sort(got); !slices.Equal(got, want) {
				return fmt.Errorf("group %d: got %q, want %q", g.ID, got, want)
			}
		}
		return nil
	})
	w.Settled()
	awaitSite(w.T, w.addrs(primary)[0], standby, "to be connected", connected)
	for _, n := range read[[]admin.Node](w.T, w.addrs(primary)[0], "CODIS.NODES") {
		if n.Voter != (n.Site == primary) {
			w.T.Fatalf("node %s at site %s: got voter=%t", n.ID, n.Site, n.Voter)
		}
	}
}

// runbook tracks which of the manual's commands a test has run.
type runbook struct {
	*world
	pending []string
}

var manualCommand = regexp.MustCompile("(?m)(?:^|`)codis ([^`#\n]+)")

func newRunbook(w *world, elsewhere ...string) *runbook {
	r := &runbook{world: w}
	for _, m := range manualCommand.FindAllStringSubmatch(nodetest.ManualPage(w.T, "sites"), -1) {
		line := strings.TrimSpace(m[1])
		if !slices.ContainsFunc(elsewhere, func(prefix string) bool { return strings.HasPrefix(line, prefix) }) {
			r.pending = append(r.pending, line)
		}
	}
	return r
}

// do runs one of the manual's commands, with its placeholder ID replaced.
func (r *runbook) do(site, line string, id ...any) string {
	r.T.Helper()
	r.pending = slices.DeleteFunc(r.pending, func(other string) bool { return other == line })
	return r.run(site, strings.Replace(line, " ID", " "+fmt.Sprint(id...), 1))
}
