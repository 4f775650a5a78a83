// SPDX-License-Identifier: Apache-2.0

// Package termtest reads what a program prints as a terminal, a person and a shell do, and
// says where a text of somebody else's is more than text. It knows no program.
package termtest

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/util/termsafe"
)

// Hostile ends lines, here documents, words and quotes, and has a shell make a file each time.
// Then it speaks to the terminal.
const Hostile = "\nFORGED; >made\nEND\nJSON\n>made; $(>made) `>made` \" >made ' >made\n\x1b]52;c;aWQ=\x07\u009b2J\u202e\r\t"

// Judge is somebody who reads, and a shell that knows no program but some that do nothing.
type Judge struct {
	t      testing.TB
	folder string
}

// New makes a judge for a test.
func New(t testing.TB) *Judge {
	t.Helper()
	j := &Judge{t: t, folder: t.TempDir()}
	for _, name := range strings.Fields(programs) {
		if err := os.WriteFile(filepath.Join(j.folder, name), []byte("#!/bin/sh\n"), 0o700); err != nil { //nolint:gosec // it is run
			t.Fatal(err)
		}
	}
	return j
}

// programs are those that people are told to run.
const programs = "bao omen omen-agent ssh awk systemctl journalctl chown chmod mkdir rm ln namei useradd"

var (
	// copied is what a person copies out of a line.
	copied = regexp.MustCompile(`\b(?:` + strings.ReplaceAll(programs, " ", "|") + `) [a-z/'$-].*`)
	// own is a line that a line feed of the text has begun: elsewhere a space stands for it.
	own = regexp.MustCompile(`^(?:  +|[a-z-]+: [a-z]+: )?FORGED`)
)

// Read fails the test unless what was printed is plain. What is for people has commands in its
// lines.
func (j *Judge) Read(what, printed string) {
	j.t.Helper()
	j.characters(what, printed)
	for line := range strings.Lines(printed) {
		if own.MatchString(line) {
			j.t.Errorf("%s: has a line of its own:\n%s", what, printed)
		}
		if command := copied.FindString(line); strings.Contains(command, "FORGED") {
			j.run(what, command)
		}
	}
}

// Run is Read for what is printed for a shell.
func (j *Judge) Run(what, printed string) {
	j.t.Helper()
	j.characters(what, printed)
	j.run(what, printed)
}

func (j *Judge) characters(what, printed string) {
	j.t.Helper()
	if !termsafe.IsText(printed) {
		j.t.Errorf("%s: controls the terminal: %q", what, printed)
	}
}

func (j *Judge) run(what, text string) {
	j.t.Helper()
	shell := exec.CommandContext(j.t.Context(), "/bin/sh")
	shell.Dir, shell.Env, shell.Stdin = j.folder, []string{"PATH=" + j.folder}, strings.NewReader(text)
	said, _ := shell.CombinedOutput() // a sentence is no command
	if os.Remove(filepath.Join(j.folder, "made")) == nil {
		j.t.Errorf("%s: a shell does what the text says:\n%s\n%s", what, text, said)
	}
}
