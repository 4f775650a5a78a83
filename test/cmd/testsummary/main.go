// SPDX-License-Identifier: Apache-2.0

// Command testsummary summarizes the output of "go test -json", which it reads from stdin. It
// prints one line per package, the output of failed tests, and finally "N passed, N failed". If a
// package timed out or crashed, it lists the tests that were still running. It exits with status 1
// if any test failed or was skipped, or if no test passed.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"

	"funlab.casa/omen/internal/testutil/testenv"
)

// An event is one line of "go test -json" output (see "go doc test2json").
type event struct {
	Action     string
	Package    string
	ImportPath string
	Test       string
	Elapsed    float64
	Output     string
}

// A tally counts test results, and buffers the output of each test until its result is known.
type tally struct {
	out                     io.Writer
	passed, failed, skipped int
	output                  map[string]*strings.Builder // keyed by package and test name
	running                 map[string]map[string]bool  // names of the running tests, keyed by package
}

func main() {
	if !summarize(os.Stdin, os.Stdout) {
		os.Exit(1)
	}
}

// summarize reads test events from in and writes a summary to out. It reports whether at least one
// test ran and all tests passed.
func summarize(in io.Reader, out io.Writer) bool {
	t := tally{out: out, output: map[string]*strings.Builder{}, running: map[string]map[string]bool{}}
	scanner := bufio.NewScanner(in)
	scanner.Buffer(nil, 16<<20)
	for scanner.Scan() {
		var e event
		if err := json.Unmarshal(scanner.Bytes(), &e); err != nil {
			fmt.Fprintln(out, scanner.Text()) // not JSON: a build error or a message from the test runner
			continue
		}
		t.add(e)
	}
	if t.skipped > 0 {
		fmt.Fprintf(out, "%d skipped: make counts a skipped test as a failure\n", t.skipped)
		t.failed += t.skipped
	}
	fmt.Fprintf(out, "%d passed, %d failed\n", t.passed, t.failed)
	return t.failed == 0 && t.passed > 0 && scanner.Err() == nil
}

func (t *tally) add(e event) {
	key := e.Package + " " + e.Test
	switch {
	case e.Action == "output" && e.Test == "" && strings.HasPrefix(e.Output, testenv.SkipPrefix):
		t.skipped++
		fmt.Fprintf(t.out, "SKIP %s: %s", e.Package, strings.TrimPrefix(e.Output, testenv.SkipPrefix))
		return
	case e.Action == "output":
		if t.output[key] == nil {
			t.output[key] = new(strings.Builder)
		}
		t.output[key].WriteString(e.Output)
		return
	case e.Action == "build-output":
		fmt.Fprintf(t.out, "%s", e.Output)
		return
	case e.Action == "build-fail":
		t.failed++
		return
	case e.Test != "":
		t.countTest(e)
	case e.Action == "pass":
		fmt.Fprintf(t.out, "ok    %6.1fs %s\n", e.Elapsed, e.Package)
	case e.Action == "fail":
		fmt.Fprintf(t.out, "FAIL  %6.1fs %s\n", e.Elapsed, e.Package)
		t.printOutput(key)
		t.reportUnfinished(e.Package)
		t.failed++
	default:
		return
	}
	if e.Action != "run" && e.Action != "pause" && e.Action != "cont" {
		delete(t.output, key)
	}
}

func (t *tally) countTest(e event) {
	switch e.Action {
	case "run", "cont":
		if t.running[e.Package] == nil {
			t.running[e.Package] = map[string]bool{}
		}
		t.running[e.Package][e.Test] = true
		return
	}
	delete(t.running[e.Package], e.Test)
	switch e.Action {
	case "pass":
		t.passed++
	case "skip":
		t.skipped++
		fmt.Fprintf(t.out, "SKIP %s %s\n", e.Package, e.Test)
		t.printOutput(e.Package + " " + e.Test)
	case "fail":
		t.failed++
		fmt.Fprintf(t.out, "FAIL %s %s\n", e.Package, e.Test)
		t.printOutput(e.Package + " " + e.Test)
	}
}

// reportUnfinished prints the tests that were still running when the package exited.
func (t *tally) reportUnfinished(pkg string) {
	for _, test := range slices.Sorted(maps.Keys(t.running[pkg])) {
		fmt.Fprintf(t.out, "FAIL %s %s did not end\n", pkg, test)
		t.printOutput(pkg + " " + test)
	}
}

func (t *tally) printOutput(key string) {
	if b := t.output[key]; b != nil {
		fmt.Fprintf(t.out, "%s", b.String())
	}
}
