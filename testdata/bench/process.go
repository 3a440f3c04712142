package main

import (
	"fmt"
	"strconv"
	"strings"

	"codis/testdata/lab"
)

// residentBytes returns the resident set size of a process.
func residentBytes(pid int) (float64, error) {
	kb, err := lab.ProcField(fmt.Sprintf("/proc/%d/status", pid), "VmRSS")
	if err != nil {
		return 0, err
	}
	n, err := strconv.ParseFloat(strings.TrimSuffix(kb, " kB"), 64)
	return n * 1024, err
}
