package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// runner builds test binaries and runs them.
type runner struct {
	out  io.Writer
	root string
	// id identifies this run to nodetest, which then builds the codis binary only once.
	id        string
	processes int
	servers   []string
	// strict makes it a failure if a test is skipped on every server.
	strict bool

	test2json string
}

// runAll builds and runs the jobs, and returns the results of their tests.
func (r *runner) runAll(jobs []job, processes int) (tests []test, err error) {
	start := time.Now()
	fmt.Fprintln(r.out, "building the tests")
	if err := r.build(jobs); err != nil {
		return nil, err
	}
	fmt.Fprintf(r.out, "built in %.0f s\n", time.Since(start).Seconds())
	start = time.Now()
	var mu sync.Mutex
	run := func(j job) {
		results, failure := r.runWithFallbacks(j)
		mu.Lock()
		defer mu.Unlock()
		tests, err = append(tests, results...), errors.Join(err, failure)
	}
	for _, j := range jobs {
		if j.alone {
			run(j)
		}
	}
	var started sync.WaitGroup
	var running atomic.Int64
	for _, j := range jobs {
		if !j.alone {
			awaitRoom(&running, int64(processes))
			running.Add(1)
			started.Go(func() {
				defer running.Add(-1)
				run(j)
			})
		}
	}
	started.Wait()
	passed := slices.DeleteFunc(slices.Clone(tests), func(t test) bool { return t.Action != "pass" })
	fmt.Fprintf(r.out, "%d tests and subtests passed in %.0f s\n", len(passed), time.Since(start).Seconds())
	return tests, err
}

func (r *runner) goTool(args ...string) (string, error) {
	cmd := exec.Command("go", args...)
	cmd.Dir, cmd.Stderr = r.root, os.Stderr
	cmd.Env = append(os.Environ(), "GOGC=400") // a larger heap makes the compiler faster
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("go %s: %w\n%s", args[0], err, out)
	}
	return strings.TrimSpace(string(out)), nil
}

// binary returns the path of a job's test binary, relative to the root.
func (j job) binary() string {
	kind, name := "plain", j.dir
	if j.race {
		kind = "race"
	}
	if name == "./" {
		name = "codis"
	}
	return filepath.Join("bin/test", kind, name+".test")
}

// build compiles the test binaries that are out of date. One go command links sibling packages only, because their names differ.
// These commands run two at a time to keep the processors busy, so their shared packages are compiled beforehand.
func (r *runner) build(jobs []job) (err error) {
	if r.test2json, err = r.goTool("tool", "-n", "test2json"); err != nil {
		return err
	}
	commands, dirs := map[string][]string{}, map[bool][]string{}
	for _, j := range jobs {
		dirs[j.race] = append(dirs[j.race], j.dir)
		to := filepath.Dir(j.binary()) + "/"
		if commands[to] == nil {
			commands[to] = []string{"test", "-c", "-vet=off", "-ldflags=-s", fmt.Sprint("-race=", j.race), "-o", to}
		}
		commands[to] = append(commands[to], j.dir)
	}
	for race, dirs := range dirs {
		if _, err := r.goTool(append([]string{"list", "-export", "-test", fmt.Sprint("-race=", race)}, dirs...)...); err != nil {
			return err
		}
	}
	running, results := make(chan struct{}, 2), make(chan error)
	for _, args := range commands {
		go func() {
			running <- struct{}{}
			_, err := r.goTool(args...)
			<-running
			results <- err
		}()
	}
	for range commands {
		err = errors.Join(err, <-results)
	}
	return err
}

// runWithFallbacks runs a job, and then the tests that it skipped on each fallback server in turn.
func (r *runner) runWithFallbacks(j job) ([]test, error) {
	tests, err := r.run(j)
	j.names = nil
	for _, t := range skipped(tests) {
		j.names = append(j.names, t.Name)
	}
	if j.names == nil || len(j.fallbacks) == 0 {
		return tests, err
	}
	j.server, j.fallbacks = j.fallbacks[0], j.fallbacks[1:]
	more, later := r.runWithFallbacks(j)
	return append(slices.DeleteFunc(tests, test.isSkipped), more...), errors.Join(err, later)
}

// run runs a job once. It prints one line, and the output of any test that failed.
func (r *runner) run(j job) ([]test, error) {
	binary, err := filepath.Abs(filepath.Join(r.root, j.binary()))
	if err != nil {
		return nil, err
	}
	parallel := 2
	if j.alone || j.names == nil {
		parallel = 4
	}
	cmd := exec.Command(r.test2json, "-t", binary, "-test.v=test2json", "-test.paniconexit0", "-test.timeout=15m", fmt.Sprint("-test.parallel=", parallel),
		fmt.Sprint("-test.short=", j.names == nil), "-test.run="+j.pattern())
	cmd.Dir, cmd.Env = filepath.Join(r.root, j.dir), append(os.Environ(), "CODIS_TEST_RUN="+r.id, "GORACE=atexit_sleep_ms=0")
	name := j.dir
	if j.server != "" {
		cmd.Env = append(cmd.Env, "PATH="+j.server+":"+os.Getenv("PATH"))
		name += " on " + filepath.Base(j.server)
	}
	if j.race {
		name += " with -race"
	}
	start := time.Now()
	events, err := cmd.Output()
	tests, output := parse(j.dir, events)
	for _, t := range tests {
		if t.Action == "fail" && !strings.Contains(t.Name, "/") {
			name += " " + t.Name
		}
	}
	for _, want := range j.names {
		covers := func(t test) bool { return t.Name == want || t.isSkipped() && strings.HasPrefix(want, t.Name+"/") }
		if err == nil && !slices.ContainsFunc(tests, covers) {
			err = errors.New(want + " does not exist")
		}
	}
	if err != nil {
		err = fmt.Errorf("FAIL %s: %w", name, err)
		fmt.Fprintf(r.out, "%s%v\n", output, err)
	} else if len(skipped(tests)) < len(tests) {
		cpu := cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
		fmt.Fprintf(r.out, "ok %6.1f s %6.1f s CPU  %s\n", time.Since(start).Seconds(), cpu.Seconds(), name)
	}
	return tests, err
}

// parse reads the events of test2json. The output that it returns omits the tests that passed or were skipped.
func parse(dir string, events []byte) (tests []test, output string) {
	index, texts := map[string]int{}, map[string][]byte{}
	for line := range bytes.Lines(events) {
		var e struct {
			Action, Test, Output, Key string
			Elapsed                   float64
		}
		_ = json.Unmarshal(line, &e) // test2json wraps everything that the binary prints
		if !strings.HasPrefix(e.Output, "=== ") {
			texts[e.Test] = append(texts[e.Test], e.Output...)
		}
		i, known := index[e.Test]
		switch {
		case e.Action == "run":
			index[e.Test], tests = len(tests), append(tests, test{Dir: dir, Name: e.Test})
		case known && e.Action == "attr":
			tests[i].Selectors = append(tests[i].Selectors, e.Key)
		case known && slices.Contains([]string{"pass", "fail", "skip"}, e.Action):
			tests[i].Action, tests[i].Seconds = e.Action, e.Elapsed
		}
	}
	for i, t := range tests {
		if t.Action == "skip" {
			tests[i].output = string(texts[t.Name])
		} else if t.Action != "pass" {
			output += string(texts[t.Name])
		}
	}
	return tests, output + string(texts[""])
}
