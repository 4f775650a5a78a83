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
	t   testing.TB
	dir string
}

// New makes a judge for a test.
func New(t testing.TB) *Judge {
	t.Helper()
	c := &Judge{t: t, dir: t.TempDir()}
	for _, name := range strings.Fields(stubPrograms) {
		if err := os.WriteFile(filepath.Join(c.dir, name), []byte("#!/bin/sh\n"), 0o700); err != nil { //nolint:gosec // it is run
			t.Fatal(err)
		}
	}
	return c
}

// stubPrograms are those that people are told to run.
const stubPrograms = "bao omen omen-agent ssh awk systemctl journalctl chown chmod mkdir rm ln namei useradd"

var (
	// commandPattern is what a person copies out of a line.
	commandPattern = regexp.MustCompile(`\b(?:` + strings.ReplaceAll(stubPrograms, " ", "|") + `) [a-z/'$-].*`)
	// forgedLinePattern is a line that a line feed of the text has begun: elsewhere a space stands for it.
	forgedLinePattern = regexp.MustCompile(`^(?:  +|[a-z-]+: [a-z]+: )?FORGED`)
)

// Read fails the test unless what was printed is plain. What is for people has commands in its
// lines.
func (c *Judge) Read(label, output string) {
	c.t.Helper()
	c.checkControlCharacters(label, output)
	for line := range strings.Lines(output) {
		if forgedLinePattern.MatchString(line) {
			c.t.Errorf("%s: has a line of its own:\n%s", label, output)
		}
		if command := commandPattern.FindString(line); strings.Contains(command, "FORGED") {
			c.checkShellInjection(label, command)
		}
	}
}

// Run is Read for what is printed for a shell.
func (c *Judge) Run(label, output string) {
	c.t.Helper()
	c.checkControlCharacters(label, output)
	c.checkShellInjection(label, output)
}

func (c *Judge) checkControlCharacters(label, output string) {
	c.t.Helper()
	if !termsafe.IsText(output) {
		c.t.Errorf("%s: controls the terminal: %q", label, output)
	}
}

func (c *Judge) checkShellInjection(label, script string) {
	c.t.Helper()
	shell := exec.CommandContext(c.t.Context(), "/bin/sh")
	shell.Dir, shell.Env, shell.Stdin = c.dir, []string{"PATH=" + c.dir}, strings.NewReader(script)
	output, _ := shell.CombinedOutput() // a sentence is no command
	if os.Remove(filepath.Join(c.dir, "made")) == nil {
		c.t.Errorf("%s: a shell does what the text says:\n%s\n%s", label, script, output)
	}
}
