// Command runner runs the tests for make test and make test-all.
//
// The first stage runs every package with -short, and records the tests that skipped themselves or asked for another run through
// resptest's selectors. The second stage (-rest) runs exactly those. go test cannot select tests that way, and it leaves processors
// idle while the last tests of a package wait for timers.
package main

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
)

func main() {
	r := &runner{out: os.Stdout, root: ".", id: rand.Text()}
	rest := flag.Bool("rest", false, "run the tests that the first stage left, instead of the first stage")
	servers := flag.String("servers", "", "directories with other versions of redis-server, separated by colons, for -rest")
	flag.IntVar(&r.processes, "p", runtime.NumCPU()+1, "number of test processes at a time on a busy machine; the first stage runs two more")
	flag.Parse()
	r.servers = []string{""}
	for _, dir := range filepath.SplitList(*servers) {
		if _, err := os.Stat(filepath.Join(dir, "redis-server")); err == nil { // Make has reported a failed download
			r.servers = append(r.servers, dir)
		}
	}
	r.strict = os.Getenv("CODIS_TEST_STRICT") != "" && os.Getenv("CODIS_TEST_UNPRIVILEGED") == ""
	var err error
	if *rest {
		err = r.secondStage()
	} else {
		err = r.firstStage(flag.Args())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// recordFile passes the results of the first stage to the second.
const recordFile = "bin/test/first-stage.json"

// largePackage is the number of test files from which a package starts first, so that it does not run alone at the end.
const largePackage = 15

func (r *runner) firstStage(patterns []string) error {
	record := filepath.Join(r.root, recordFile)
	if err := os.RemoveAll(record); err != nil {
		return err
	}
	list, err := r.goTool(append([]string{"list", "-f", "{{if or .TestGoFiles .XTestGoFiles}}{{len .TestGoFiles}}:{{.ImportPath}}{{end}}"}, patterns...)...)
	if err != nil {
		return err
	}
	var large, others []job
	for entry := range strings.FieldsSeq(list) {
		count, path, _ := strings.Cut(entry, ":")
		_, dir, _ := strings.Cut(path, "/")
		if files, _ := strconv.Atoi(count); files >= largePackage {
			large = append(large, job{dir: "./" + dir})
		} else {
			others = append(others, job{dir: "./" + dir})
		}
	}
	tests, err := r.runAll(append(large, others...), r.processes+2) // short tests mostly wait
	if tests == nil {
		return err
	}
	if n := len(skipped(tests)); n > 0 {
		fmt.Fprintf(r.out, "%d more tests are long, or need another server or program; make test-all runs them\n", n)
	}
	text, _ := json.Marshal(tests)
	return errors.Join(err, os.WriteFile(record, text, 0o644))
}

func (r *runner) secondStage() error {
	text, err := os.ReadFile(filepath.Join(r.root, recordFile))
	if err != nil {
		return fmt.Errorf("run make test first: %w", err)
	}
	var tests []test
	if err := json.Unmarshal(text, &tests); err != nil {
		return err
	}
	rest, err := r.runAll(plan(tests, r.servers), r.processes)
	tests = append(tests, rest...)
	for _, t := range skipped(rest) {
		if slices.ContainsFunc(tests, func(o test) bool { return o.Dir == t.Dir && o.Name == t.Name && o.Action != "skip" }) {
			continue // it ran on another server
		}
		fmt.Fprintf(r.out, "skipped on every server: %s %s\n%s", t.Dir, t.Name, t.output)
		if r.strict {
			err = errors.Join(err, fmt.Errorf("%s %s did not run", t.Dir, t.Name))
		}
	}
	return err
}
