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

// A command's memory holds private keys, so it must never be dumped, regardless of how the process
// was started. Child processes must remain dumpable.
func TestCoreDumpsAreDisabled(t *testing.T) {
	initialFlag := dumpableFlag()
	if code := run(t.Context(), []string{"version"}, io.Discard, io.Discard); code != 0 || initialFlag != "1" || dumpableFlag() != "0" {
		t.Errorf("exit code %d, dumpable is %s, was %s", code, dumpableFlag(), initialFlag)
	}
	child := exec.CommandContext(t.Context(), "/proc/self/exe")
	child.Args[0] = dumpableCommand
	if output, err := child.CombinedOutput(); err != nil || string(output) != "1" {
		t.Errorf("dumpable of a process that is started is %s, %v", output, err)
	}
}

// dumpableCommand is the argv[0] that makes the test binary print its dumpable flag.
const dumpableCommand = "dumpable"

func dumpableFlag() string {
	value, err := unix.PrctlRetInt(unix.PR_GET_DUMPABLE, 0, 0, 0, 0)
	if err != nil {
		return err.Error()
	}
	return strconv.Itoa(value)
}

func printDumpableFlag() { _, _ = os.Stdout.WriteString(dumpableFlag()) }
