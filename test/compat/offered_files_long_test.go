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

// collectSearchTerms returns the journal fields, message IDs and alert names that appear in docs/
// and dist/. Operators search logs and alerts for these terms.
func collectSearchTerms(t *testing.T) featureSet {
	features := featureSet{}
	termPattern := regexp.MustCompile(`\bOMEN_[A-Z]+\b|\b[0-9a-f]{32}\b|\balert: \w+`)
	for _, dir := range []string{"../../docs", "../../dist"} {
		must.OK(t, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
			if entry != nil && entry.IsDir() {
				if entry.Name() == "out" {
					return fs.SkipDir
				}
				return err
			}
			text, err := os.ReadFile(path)
			for _, term := range termPattern.FindAllString(string(text), -1) {
				features[term] = true
			}
			return err
		}))
	}
	return features
}

// collectPackagedFiles returns the files that "make packages" writes, and the files that the
// omen-agent package installs.
func collectPackagedFiles(t *testing.T) featureSet {
	features := featureSet{}
	version := regexp.MustCompile(`\d+\.\d+\.\d+([-~]?dev\.\d+\.\d+\.[a-z0-9]+(\.\d+\.(dirty|nogit))?)?`)
	for _, file := range must.Get(filepath.Glob("../../dist/out/*"))(t) {
		features["file "+version.ReplaceAllString(filepath.Base(file), "VERSION")] = true
	}
	debs := must.Get(filepath.Glob("../../dist/out/omen-agent_*_amd64.deb"))(t)
	if len(debs) == 0 {
		t.Fatal("no package: make packages")
	}
	listed := must.Get(exec.Command("dpkg-deb", "-c", debs[len(debs)-1]).Output())(t)
	for line := range strings.Lines(string(listed)) {
		if fields := strings.Fields(line); len(fields) > 5 {
			features["omen-agent "+fields[0]+" "+strings.TrimPrefix(strings.Join(fields[5:], " "), ".")] = true
		}
	}
	return features
}
