// SPDX-License-Identifier: Apache-2.0

// Package testenv skips tests whose prerequisites are missing. Start with [Require].
//
// With -short, a test that has any prerequisite is skipped, so the short tests are the same on
// every machine. "make test" installs all prerequisites, and fails if a test is skipped.
package testenv

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
)

// SkipPrefix starts the line that reports a skip from TestMain, for which "go test" has no event.
const SkipPrefix = "SKIP: "

// A Prerequisite is something that a test needs besides Go and a basic Linux system.
type Prerequisite struct {
	Name string
	// Check returns an error that says how to get the prerequisite, if it is missing.
	Check func() error
}

// Root is the prerequisite of tests that change owners, mount file systems or create namespaces.
func Root() Prerequisite {
	return Prerequisite{Name: "root", Check: func() error {
		if os.Geteuid() != 0 {
			return errors.New("run sudo make test")
		}
		return nil
	}}
}

// Swtpm is the prerequisite of tests that manufacture and start a software TPM.
func Swtpm() Prerequisite {
	return Prerequisite{Name: "swtpm", Check: Program("swtpm_setup").Check}
}

// Program is the prerequisite of tests that run the named program. It also searches /usr/sbin,
// which an ordinary user's PATH usually lacks.
func Program(name string) Prerequisite {
	return Prerequisite{Name: name, Check: func() error {
		if !slices.ContainsFunc([]string{name, filepath.Join("/usr/sbin", name)}, isExecutable) {
			return errors.New("run sudo make setup")
		}
		return nil
	}}
}

func isExecutable(name string) bool {
	_, err := exec.LookPath(name)
	return err == nil
}

// Require skips the test if a prerequisite is missing, or if -short is set.
func Require(t testing.TB, prerequisites ...Prerequisite) {
	t.Helper()
	if reason := SkipReason(prerequisites...); reason != "" {
		t.Skip(reason) // make test counts this as a failure
	}
}

// Slow skips the test if -short is set. It marks tests that need only Go, but take several seconds.
func Slow(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("too slow for -short") // make test does not set -short
	}
}

// RequireForPackage is like [Require] for all tests of a package. Call it from TestMain. It skips
// the tests by exiting.
func RequireForPackage(prerequisites ...Prerequisite) {
	if reason := SkipReason(prerequisites...); reason != "" {
		fmt.Println(SkipPrefix + "every test " + reason)
		os.Exit(0)
	}
}

// RequireForExamples is like [Require] for a package's examples, which cannot skip themselves. Call
// it from TestMain.
func RequireForExamples(prerequisites ...Prerequisite) {
	reason := SkipReason(prerequisites...)
	if reason == "" {
		return
	}
	fmt.Println(SkipPrefix + "every example " + reason)
	pattern := "^Example"
	if fromUser := flag.Lookup("test.skip").Value.String(); fromUser != "" {
		pattern += "|" + fromUser
	}
	if err := flag.Set("test.skip", pattern); err != nil {
		panic(err)
	}
}

// SkipReason returns the reason for skipping a test with these prerequisites, or "" if it can run.
func SkipReason(prerequisites ...Prerequisite) string {
	if !flag.Parsed() { // TestMain runs before the testing package parses -short
		flag.Parse()
	}
	for _, prerequisite := range prerequisites {
		if testing.Short() {
			return fmt.Sprintf("needs %s, and -short is set", prerequisite.Name)
		}
		if err := prerequisite.Check(); err != nil {
			return fmt.Sprintf("needs %s: %v", prerequisite.Name, err)
		}
	}
	return ""
}
