package main

import (
	"hash/crc32"
	"reflect"
	"regexp"
	"slices"
	"strings"
)

// test is the result of a test or subtest.
type test struct {
	Dir, Name string
	// Action is pass, fail or skip, or empty if the test did not finish.
	Action  string
	Seconds float64
	// Selectors are the attributes that resptest's selectors set.
	Selectors []string `json:",omitempty"`
	output    string
}

func (t test) has(selector string) bool { return slices.Contains(t.Selectors, selector) }

// isSkipped ignores the inputs of fuzz targets, which skip those that do not apply.
func (t test) isSkipped() bool {
	isFuzzInput := strings.HasPrefix(t.Name, "Fuzz") && strings.Contains(t.Name, "/")
	return t.Action == "skip" && !isFuzzInput
}

func skipped(tests []test) []test {
	return slices.DeleteFunc(slices.Clone(tests), func(t test) bool { return !t.isSkipped() })
}

// job is one run of a package's test binary.
type job struct {
	dir string
	// names selects tests. If it is empty, the whole package runs with -short.
	names []string
	// server is the directory of the redis-server to use, or empty for the one on the PATH.
	server string
	// fallbacks are the servers on which skipped tests run next.
	fallbacks []string
	race      bool
	// alone keeps other jobs from running at the same time.
	alone bool
}

// pattern returns the value for -test.run.
func (j job) pattern() string {
	var list []string
	for _, name := range j.names {
		list = append(list, "^"+strings.ReplaceAll(regexp.QuoteMeta(name), "/", "$/^")+"$")
	}
	return strings.Join(list, "|")
}

// plan returns the jobs of the second stage, given the results of the first, which used servers[0].
func plan(tests []test, servers []string) (jobs []job) {
	// Tests with the same needs share a process, and so its fixtures.
	add := func(j job, name string) {
		i := slices.IndexFunc(jobs, func(o job) bool {
			o.names = nil
			return reflect.DeepEqual(o, j)
		})
		if i < 0 {
			i, jobs = len(jobs), append(jobs, j)
		}
		jobs[i].names = append(jobs[i].names, name)
	}
	for _, t := range tests {
		j := job{dir: t.Dir, alone: t.has("deadlines")}
		switch {
		case t.has("every-server"):
			for i, server := range servers {
				if j.server = server; i > 0 || t.isSkipped() {
					add(j, t.Name)
				}
			}
		case t.isSkipped():
			// The name selects the server, so that a failure can be repeated. Jobs that run alone are not split, to save time.
			name := t.Name
			if j.alone {
				name = t.Dir
			}
			i := crc32.ChecksumIEEE([]byte(name)) % uint32(len(servers))
			j.server, j.fallbacks = servers[i], slices.Concat(servers[i+1:], servers[:i])
			add(j, t.Name)
		}
		if t.has("race") {
			add(job{dir: t.Dir, race: true}, t.Name)
		}
	}
	// This starts with the cluster suites, and leaves short jobs for the end.
	slices.SortStableFunc(jobs, func(a, b job) int { return strings.Compare(a.dir, b.dir) })
	return jobs
}
