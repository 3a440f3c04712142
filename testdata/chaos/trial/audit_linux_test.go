package trial

import (
	"io"
	"strings"
	"testing"

	"codis/router/resp/resptest"
	"codis/testdata/lab"
)

// TestCutoverDuringAuditCountsNothing shows that one cutover makes exactly the migrated keys look lost, although none is.
func TestCutoverDuringAuditCountsNothing(t *testing.T) {
	resptest.Long(t)
	resptest.Needs(t, 7, 0)
	must := func(err error) {
		if t.Helper(); err != nil {
			t.Fatal(err)
		}
	}
	ctx, o := t.Context(), DefaultOptions()
	o.Keys, o.Failover = 10_000, false
	l, err := lab.New("audit")
	must(err)
	defer l.Close(false)
	o.Codis, err = l.BuildCodis(ctx)
	must(err)
	tr := &trial{opt: o, rec: newRecorder(io.Discard), watch: newWatch(), losses: newLosses()}
	tr.site, err = newSite(ctx, o, l)
	defer tr.site.close()
	must(err)
	tr.load = newLoad(tr.rec, o, tr.site.addrs())
	must(tr.load.fill(ctx))
	tr.settle(ctx)
	before, err := tr.site.layout(ctx)
	must(err)
	_, err = tr.site.sendAny(ctx, "CODIS.MIGRATE", "0", "119", "2", "FORCE")
	must(err)
	var after layout
	resptest.WaitFor(t, "the migration", func() bool {
		after, err = tr.site.layout(ctx)
		return err == nil && after.owners[0] == 2 && after.owners[119] == 2 && tr.unsettled(ctx) == ""
	})

	findings, err := tr.auditKeys(ctx, before)
	must(err)
	migrated, lost := 0, 0
	for _, db := range databases {
		for key := range tr.load.statics[db] {
			if slot := tr.placement.Slot(db, []byte(key)); before.owners[slot] != after.owners[slot] {
				migrated++
			}
		}
	}
	for _, f := range findings {
		if f.Kind == Lost {
			lost++
		}
	}
	if t.Logf("%d keys look lost", lost); lost == 0 || lost != migrated {
		t.Errorf("%d keys look lost, want the %d that migrated", lost, migrated)
	}
	must(tr.audit(ctx, after))
	if err = tr.audit(ctx, before); err == nil || len(tr.rec.findings) > 0 {
		t.Fatalf("got error %v and %d findings, want an error and none", err, len(tr.rec.findings))
	}
	if r := tr.inconclusive(err); len(r.Findings) != 1 || strings.Contains(r.Summary, "lost=") {
		t.Errorf("got %v, want a failure without a count", r)
	}
}
