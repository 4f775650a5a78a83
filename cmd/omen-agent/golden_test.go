// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"io"
	"testing"

	goldenfile "funlab.casa/omen/internal/testutil/golden"
	"funlab.casa/omen/internal/testutil/must"
)

// Kong derives the names of commands and flags from struct fields, so renaming a field can
// rename a flag.
func TestGoldenCommandLine(t *testing.T) {
	parser, err := newParser(new(cli), io.Discard, io.Discard)
	must.OK(t, err)
	goldenfile.Check(t, "command-line.golden", goldenfile.CommandLine(parser.Model), *update)
}

func TestGoldenExitCodes(t *testing.T) {
	got := fmt.Sprintln("other", exitOther) +
		fmt.Sprintln("usage", exitUsage) +
		fmt.Sprintln("refused", exitRefused) +
		fmt.Sprintln("unreachable", exitUnreachable) +
		fmt.Sprintln("tpm", exitTPM) +
		fmt.Sprintln("issuing", exitIssuing) +
		fmt.Sprintln("install", exitInstall) +
		fmt.Sprintln("probe", exitProbe) +
		fmt.Sprintln("waiting", exitWaiting)
	goldenfile.Check(t, "exit-codes.golden", got, *update)
}
