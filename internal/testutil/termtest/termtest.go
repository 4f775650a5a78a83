// SPDX-License-Identifier: Apache-2.0

// Package termtest checks that a program escapes untrusted text before printing it. A test feeds
// [HostileInput] to the program and passes the output to a [Checker]. The checker detects terminal
// control characters, forged lines and shell injection.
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

// HostileInput tries to break out of a line, a here document, a word and both kinds of quotes. Each
// attempt makes a shell create the file "made". The string ends with terminal control sequences.
const HostileInput = "\nFORGED; >made\nEND\nJSON\n>made; $(>made) `>made` \" >made ' >made\n\x1b]52;c;aWQ=\x07\u009b2J\u202e\r\t"

// A Checker inspects a program's output for the effects of [HostileInput]. It runs printed commands
// in a shell whose PATH contains only stubs.
type Checker struct {
	t   testing.TB
	dir string
}

// New returns a Checker that reports failures to t.
func New(t testing.TB) *Checker {
	t.Helper()
	c := &Checker{t: t, dir: t.TempDir()}
	for name := range strings.FieldsSeq(stubPrograms) {
		if err := os.WriteFile(filepath.Join(c.dir, name), []byte("#!/bin/sh\n"), 0o700); err != nil { //nolint:gosec // the stub must be executable
			t.Fatal(err)
		}
	}
	return c
}

// stubPrograms lists the programs that Omen's messages ask the operator to run.
const stubPrograms = "bao omen omen-agent ssh awk systemctl journalctl chown chmod mkdir rm ln namei useradd"

var (
	// commandPattern matches a command that an operator might copy from a line of output.
	commandPattern = regexp.MustCompile(`\b(?:` + strings.ReplaceAll(stubPrograms, " ", "|") + `) [a-z/'$-].*`)
	// forgedLinePattern matches a line that was started by an unescaped newline in HostileInput.
	// Correct output replaces that newline with a space.
	forgedLinePattern = regexp.MustCompile(`^(?:  +|[a-z-]+: [a-z]+: )?FORGED`)
)

// CheckText checks output that is meant to be read by an operator. It fails the test if the output
// contains control characters, a forged line, or a suggested command that is open to shell
// injection.
func (c *Checker) CheckText(label, output string) {
	c.t.Helper()
	c.checkControlCharacters(label, output)
	for line := range strings.Lines(output) {
		if forgedLinePattern.MatchString(line) {
			c.t.Errorf("%s: contains a forged line:\n%s", label, output)
		}
		if command := commandPattern.FindString(line); strings.Contains(command, "FORGED") {
			c.checkShellInjection(label, command)
		}
	}
}

// CheckScript checks output that is meant to be run by a shell. It fails the test if the output
// contains control characters or is open to shell injection.
func (c *Checker) CheckScript(label, output string) {
	c.t.Helper()
	c.checkControlCharacters(label, output)
	c.checkShellInjection(label, output)
}

func (c *Checker) checkControlCharacters(label, output string) {
	c.t.Helper()
	if !termsafe.IsPrintable(output) {
		c.t.Errorf("%s: contains control characters: %q", label, output)
	}
}

func (c *Checker) checkShellInjection(label, script string) {
	c.t.Helper()
	shell := exec.CommandContext(c.t.Context(), "/bin/sh")
	shell.Dir = c.dir
	shell.Env = []string{"PATH=" + c.dir}
	shell.Stdin = strings.NewReader(script)
	output, _ := shell.CombinedOutput() // errors are expected, because the text may be prose
	if os.Remove(filepath.Join(c.dir, "made")) == nil {
		c.t.Errorf("%s: allows shell injection:\n%s\n%s", label, script, output)
	}
}
