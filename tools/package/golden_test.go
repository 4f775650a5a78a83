// SPDX-License-Identifier: Apache-2.0

package main

import (
	"flag"
	"os"
	"slices"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "rewrite the golden file")

// TestGoldenContents records the paths that the packages install, because scripts and units refer to them.
func TestGoldenContents(t *testing.T) {
	const path = "testdata/contents.golden"
	var got []string
	for _, spec := range testSpecs() {
		got = append(got, listContents(spec)...)
	}
	slices.Sort(got)
	if *update {
		check(t, os.WriteFile(path, []byte(strings.Join(got, "\n")+"\n"), 0o600))
	}
	text, err := os.ReadFile(path)
	check(t, err)
	want := strings.Split(strings.TrimSpace(string(text)), "\n")
	for _, line := range want {
		if !slices.Contains(got, line) {
			t.Errorf("a removed path can break users: %s", line)
		}
	}
	for _, line := range got {
		if !slices.Contains(want, line) {
			t.Errorf("%s lacks %q. To add it, run: go -C tools test ./package -run TestGolden -update", path, line)
		}
	}
}

func listContents(spec packageSpec) (lines []string) {
	add := func(text string) { lines = append(lines, spec.program+": "+text) }
	add(strings.ReplaceAll(spec.binaryPath, testVersion, "VERSION"))
	for _, f := range spec.files {
		add(f.path)
	}
	for format, files := range spec.formatFiles {
		for _, f := range files {
			add(f.path + " (" + format + ")")
		}
	}
	for _, link := range spec.symlinks {
		add(link.path + " -> " + link.target)
	}
	for _, dir := range spec.dirs {
		add(dir + "/")
	}
	return lines
}
