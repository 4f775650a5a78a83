// SPDX-License-Identifier: Apache-2.0

//go:build long

package compat_test

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// searched are words that people search journals for, and names of alerts: those that
// pages and packages tell them.
func searched(t *testing.T) found {
	all := found{}
	word := regexp.MustCompile(`\bOMEN_[A-Z]+\b|\b[0-9a-f]{32}\b|\balert: \w+`)
	for _, folder := range []string{"../../docs", "../../dist"} {
		must.OK(t, filepath.WalkDir(folder, func(path string, entry fs.DirEntry, err error) error {
			if entry != nil && entry.IsDir() {
				if entry.Name() == "out" {
					return fs.SkipDir
				}
				return err
			}
			text, err := os.ReadFile(path)
			for _, found := range word.FindAllString(string(text), -1) {
				all[found] = true
			}
			return err
		}))
	}
	return all
}

// packaged are the files that make packages writes, and what the package of the agent
// puts on a host.
func packaged(t *testing.T) found {
	all := found{}
	version := regexp.MustCompile(`\d+\.\d+\.\d+([-~]?dev\.\d+\.\d+\.[a-z0-9]+(\.\d+\.(dirty|nogit))?)?`)
	for _, file := range must.Get(filepath.Glob("../../dist/out/*"))(t) {
		all["file "+version.ReplaceAllString(filepath.Base(file), "VERSION")] = true
	}
	debs := must.Get(filepath.Glob("../../dist/out/omen-agent_*_amd64.deb"))(t)
	if len(debs) == 0 {
		t.Fatal("no package: make packages")
	}
	listed := must.Get(exec.Command("dpkg-deb", "-c", debs[len(debs)-1]).Output())(t)
	for line := range strings.Lines(string(listed)) {
		if fields := strings.Fields(line); len(fields) > 5 {
			all["omen-agent "+fields[0]+" "+strings.TrimPrefix(strings.Join(fields[5:], " "), ".")] = true
		}
	}
	return all
}
