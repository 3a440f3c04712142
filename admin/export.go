package admin

import (
	"context"
	"errors"
	"slices"

	"codis/admin/internal/importer"
	"codis/admin/internal/operation"
	"codis/raftstore/topology"
)

func importOperations() []Operation {
	return []Operation{{
		Name: "CODIS.EXPORT", HTTP: "exportCluster GET /export", Do: operation.Read((*Ops).export),
		Help:     "Export groups, slots, settings and nodes as JSON",
		About:    "Passwords are omitted, and named in secrets_left_out. The order is stable, so exports can be diffed.",
		Examples: []string{"codis export > cluster.json"},
	}, {
		Name: "CODIS.IMPORT", HTTP: "importCluster POST /import", Admin: true, Takes: TakesKeys, Do: operation.Change((*Ops).importCluster),
		Help: "Import groups, slots and settings into a cluster without groups",
		About: "The input is an export, or a Codis 3 dump from codis-admin --config-dump. Servers keep their\n" +
			"keys. All are checked before any change, and unusable replicas are skipped. Exports omit passwords:\n" +
			"set backend-password first, or add \"password\" to a group or \"backend-password\" to the settings.\n" +
			"If a master replicates from an external server, or is too old and has a newer replica, the import\n" +
			"needs CUTOVER: see codis docs codis3. Interrupting codis import cancels a waiting cutover.\n" +
			"Disconnecting another client does not, so scripts should retry with NOWAIT instead.",
		Examples: []string{"codis import cluster.json --dry-run", "codis import dump.json --cut-over", "codis export --addr old:19000 | codis import - --addr new:19000"},
	}}
}

func (o *Ops) export(_ context.Context, who Caller, _ none) (Export, error) {
	s := o.cfg.Store.State()
	if !who.user.MayReadAll() && slices.ContainsFunc(s.Rules, func(r topology.Rule) bool { return r.Auto != nil }) {
		return Export{}, operation.Refuse(CodeNoPerm, "use a user who may read all keys", "the export names keys in automatic co-location rules")
	}
	return importer.ExportOf(s), nil
}

// Document is the raw JSON input of an import. It may come from another version or from Codis 3.
type Document string

// UnmarshalJSON stores the input without decoding it.
func (d *Document) UnmarshalJSON(text []byte) error {
	*d = Document(text)
	return nil
}

type importRequest struct {
	Text   Document `syntax:"json" json:"-" doc:"An Export, optionally with passwords added to groups and settings"`
	DryRun bool     `syntax:"[DRYRUN]" json:"dry_run" doc:"Check the import without changing anything"`
	// CutOver is required if a listed master replicates from an external server, or is too old and must be replaced by its replica.
	CutOver bool `syntax:"[CUTOVER]" json:"cut_over" doc:"Promote replicas to replace external masters once those have no clients"`
	// NoWait makes the import fail instead of waiting until the cutover is ready. The caller retries, so no cutover can start after
	// the caller has exited.
	NoWait bool `syntax:"[NOWAIT]" json:"no_wait" doc:"Fail instead of waiting if the cutover is blocked; in a dry run, list only what blocks it"`
}

func (r importRequest) dry() bool { return r.DryRun }

// Validate rejects unparseable input before it is forwarded to the leader.
func (r importRequest) Validate() error {
	_, err := importer.Parse([]byte(r.Text))
	return err
}

func (o *Ops) importCluster(ctx context.Context, who Caller, q importRequest) (Notes, error) {
	r, err := importer.Parse([]byte(q.Text))
	if err != nil {
		return Notes{}, err
	}
	r.Dry, r.CutOver, r.NoWait = q.DryRun, q.CutOver, q.NoWait
	im := importer.Importer{
		Redis: o.cfg.Redis, Log: o.log, CutOverTimeout: o.cfg.ScanTimeout / 2,
		State: o.cfg.Store.State, LoadFunctions: o.noteFunctions, NoteOrphans: o.noteAllOrphans,
		Propose: func(ctx context.Context, body topology.Body) error { return o.propose(ctx, who, body) },
	}
	return im.Run(ctx, r)
}

// ParseExport parses and validates the output of CODIS.EXPORT, as an import would.
func ParseExport(data []byte) (Export, error) {
	r, err := importer.Parse(data)
	if err == nil {
		err = r.Validate()
	}
	if err != nil {
		return Export{}, errors.New(codedError(err).Message)
	}
	return r.Export, nil
}
