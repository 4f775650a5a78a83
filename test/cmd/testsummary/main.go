// SPDX-License-Identifier: Apache-2.0

// Command testsummary reads `go test -json` on standard input, prints a line per
// package and the output of what failed, and ends in "N passed, N failed",
// summed over everything it read. Of a package that ended early, by its timeout
// or a crash, it names the tests that were running. It exits 1 when anything
// failed or nothing passed.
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
)

// event is one line of `go test -json` (see `go doc test2json`).
type event struct {
	Action     string
	Package    string
	ImportPath string
	Test       string
	Elapsed    float64
	Output     string
}

// tally counts results and keeps the output of what has not yet passed.
type tally struct {
	out                     io.Writer
	passed, failed, skipped int
	output                  map[string]*strings.Builder // by package and test
	running                 map[string]map[string]bool  // tests, by package
}

func main() {
	if !summarize(os.Stdin, os.Stdout) {
		os.Exit(1)
	}
}

// summarize reports whether all that it read of has passed.
func summarize(in io.Reader, out io.Writer) bool {
	t := tally{out: out, output: map[string]*strings.Builder{}, running: map[string]map[string]bool{}}
	scanner := bufio.NewScanner(in)
	scanner.Buffer(nil, 16<<20)
	for scanner.Scan() {
		var e event
		if err := json.Unmarshal(scanner.Bytes(), &e); err != nil {
			fmt.Fprintln(out, scanner.Text()) // a build error, or a runner's own words
			continue
		}
		t.add(e)
	}
	if t.skipped > 0 {
		fmt.Fprintf(out, "%d skipped: a test that cannot run here must fail\n", t.skipped)
		t.failed += t.skipped
	}
	fmt.Fprintf(out, "%d passed, %d failed\n", t.passed, t.failed)
	return t.failed == 0 && t.passed > 0 && scanner.Err() == nil
}

func (t *tally) add(e event) {
	key := e.Package + " " + e.Test
	switch {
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
	case "fail":
		t.failed++
		fmt.Fprintf(t.out, "FAIL %s %s\n", e.Package, e.Test)
		t.printOutput(e.Package + " " + e.Test)
	}
}

// reportUnfinished names the tests that were running when a package ended.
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
