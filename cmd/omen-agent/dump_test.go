// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"
	"os"
	"os/exec"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"
)

// TestCoreDumpsAreDisabled: memory of a command, in which keys are, goes into no core dump, however
// it was started. What it starts is as it was.
func TestCoreDumpsAreDisabled(t *testing.T) {
	before := dumpableFlag()
	if code := run(t.Context(), []string{"version"}, io.Discard, io.Discard); code != 0 || before != "1" || dumpableFlag() != "0" {
		t.Errorf("exit code %d, dumpable is %s, was %s", code, dumpableFlag(), before)
	}
	child := exec.CommandContext(t.Context(), "/proc/self/exe")
	child.Args[0] = dumpableCommand
	if output, err := child.CombinedOutput(); err != nil || string(output) != "1" {
		t.Errorf("dumpable of a process that is started is %s, %v", output, err)
	}
}

// dumpableCommand is this program under another name, under which it says what dumpable does.
const dumpableCommand = "dumpable"

func dumpableFlag() string {
	value, err := unix.PrctlRetInt(unix.PR_GET_DUMPABLE, 0, 0, 0, 0)
	if err != nil {
		return err.Error()
	}
	return strconv.Itoa(value)
}

func printDumpableFlag() { _, _ = os.Stdout.WriteString(dumpableFlag()) }
