package cli

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"codis/admin/recovery"

	ucli "github.com/urfave/cli/v2"
)

func TestToCLISyntax(t *testing.T) {
	for text, want := range map[string]string{
		"attach another one first, or say FORCE":                                                      "attach another one first, or say --force",
		"wait for its end, or CODIS.JOB 178 CANCEL":                                                   "wait for its end, or codis job 178 cancel",
		"CODIS.JOB 7 FORCE goes on":                                                                   "codis job 7 force goes on",
		"say CODIS.GROUP ADD ... AUTH [user] password":                                                "say codis group add ... --auth-user USER --auth-password PASSWORD",
		"CODIS.REBALANCE WEIGHT 1 0 moves them":                                                       "codis rebalance --weight 1=0 moves them",
		"see CODIS.CONFIG GET *":                                                                      "see codis config get '*'",
		"CODIS.JOB 7 shows it":                                                                        "codis job 7 shows it",
		"CODIS.GROUP PROMOTE 2 a:1 FORCE gives it up":                                                 "codis group promote 2 a:1 --force gives it up",
		"delete them with CODIS.FSCK REPAIR ORPHANS":                                                  "delete them with codis fsck --repair --orphans",
		"CODIS.FSCK REPAIR RESCUE takes them there":                                                   "codis fsck --repair --rescue takes them there",
		"assign with CODIS.ASSIGN start end gid, or CODIS.ASSIGN AUTO":                                "assign with codis assign start end gid, or codis assign auto",
		"CODIS.NODE REMOVE n2 FORCE":                                                                  "codis node remove n2 --force",
		"DRYRUN shows all checks; with FORCE the job is made":                                         "--dry-run shows all checks; with --force the job is made",
		`unexpected "FORCE", see CODIS.HELP`:                                                          `unexpected "FORCE", see codis --help`,
		`rule FORCE has key "a FORCE b"`:                                                              `rule FORCE has key "a FORCE b"`,
		`run CODIS.COLOCATE ADD KEYS PREFIX KEYS: PREFIX "it's\x21  \$a"; or FORCE`:                   `run codis colocate add KEYS --prefix KEYS: --prefix 'it'\''s!  $a'; or --force`,
		"run CODIS.COLOCATE ADD a SPLIT DB 0 PREFIX a: or CODIS.COLOCATE ADD b SEPARATOR : PREFIX b:": "run codis colocate add a --split --db 0 --prefix a: or codis colocate add b --separator : --prefix b:",
		"FORCE":      "FORCE",
		"CODIS.JOBS": "CODIS.JOBS",
	} {
		if got := toCLISyntax(text); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

func TestCommandLine(t *testing.T) {
	for want, command := range map[string][]string{
		"codis group promote 1 a:1 --force":                         {"CODIS.GROUP", "PROMOTE", "1", "a:1", "FORCE"},
		"codis job 7 cancel":                                        {"CODIS.JOB", "7", "CANCEL"},
		"codis server config set maxmemory 9mb":                     {"CODIS.SERVER.CONFIG", "SET", "maxmemory", "9mb"},
		"codis scale --replicas 1":                                  {"CODIS.SCALE", "REPLICAS", "1"},
		"codis colocate add a --db 1 --prefix FORCE --prefix 'a b'": {"CODIS.COLOCATE", "ADD", "a", "DB", "1", "PREFIX", "FORCE", "PREFIX", "a b"},
		"codis colocate del FORCE --force":                          {"CODIS.COLOCATE", "DEL", "FORCE", "FORCE"},
		"codis node remove --force -- -n":                           {"CODIS.NODE", "REMOVE", "-n", "FORCE"},
		"redis-cli CODIS.FUTURE 1":                                  {"CODIS.FUTURE", "1"},
	} {
		if got := CommandLine(command); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// hints returns the string literals that a node may send as messages, keyed by source position.
func hints(t *testing.T) map[string]string {
	t.Helper()
	found := map[string]string{}
	for _, dir := range []string{"..", "../../migrate", "../../raftstore", "../../router"} {
		err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
			switch {
			case err != nil:
				return err
			case d.IsDir() && slices.Contains([]string{"cli", "testdata", "demo", "recovery", "api"}, d.Name()):
				return fs.SkipDir
			case !strings.HasSuffix(path, ".go"), strings.HasSuffix(path, "_test.go"), slices.Contains([]string{"help.go"}, d.Name()):
				return nil
			}
			files := token.NewFileSet()
			file, err := parser.ParseFile(files, path, nil, parser.SkipObjectResolution)
			if err != nil {
				return err
			}
			ast.Inspect(file, func(n ast.Node) bool {
				if lit, ok := n.(*ast.BasicLit); ok && lit.Kind == token.STRING {
					if text, err := strconv.Unquote(lit.Value); err == nil && strings.Contains(text, " ") && !strings.Contains(text, "syntax:\"") {
						found[files.Position(lit.Pos()).String()] = text
					}
				}
				return true
			})
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return found
}

// TestHintsTranslateToValidCommands checks that every hint in the source translates to an existing command with valid flags.
func TestHintsTranslateToValidCommands(t *testing.T) {
	left := regexp.MustCompile(`CODIS\.[A-Z]+|\b(FORCE|CONSENT|DRYRUN|ORPHANS|RESCUE|REPAIR|CANCEL|RESUME)\b`)
	shouted := regexp.MustCompile(`^[A-Z]{4,}$`) // looks like a RESP option
	line := regexp.MustCompile(`codis ([a-z]+)((?: [^\s;:,(]+)*)`)
	commands := map[string]*ucli.Command{}
	for _, c := range append(Commands(), recovery.Command()) {
		commands[c.Name] = c
	}
	lines := 0
	for at, text := range hints(t) {
		if !left.MatchString(text) || strings.Contains(text, "may follow") || strings.Contains(text, "is not DRYRUN") {
			continue // the two excluded messages are about arguments that the CLI never sends
		}
		got := toCLISyntax(text)
		if rest := left.FindString(got); rest != "" && rest != "CODIS.JSON" && rest != "CODIS.PEER" {
			t.Errorf("%s: %q is left in %q", at, rest, got)
		}
		for _, m := range line.FindAllStringSubmatch(got, -1) {
			lines++
			args := strings.Fields(m[2])
			c := commands[m[1]]
			if c != nil && len(c.Subcommands) > 0 && len(args) > 0 {
				c = c.Command(args[0])
			}
			if c == nil {
				t.Errorf("%s: there is no command %q", at, m[0])
				continue
			}
			for _, arg := range args {
				if shouted.MatchString(arg) && arg != "USER" && arg != "PASSWORD" {
					t.Errorf("%s: %q has %s", at, m[0], arg)
				}
				flag, isFlag := strings.CutPrefix(arg, "--")
				if isFlag && !slices.ContainsFunc(c.Flags, func(f ucli.Flag) bool { return slices.Contains(f.Names(), flag) }) {
					t.Errorf("%s: %q has no flag %s", at, m[0], arg)
				}
			}
		}
	}
	if lines < 40 {
		t.Errorf("only %d command lines were found: are these the sources?", lines)
	}
}
