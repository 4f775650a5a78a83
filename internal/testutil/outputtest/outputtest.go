// SPDX-License-Identifier: Apache-2.0

// Package outputtest provides destinations for output that cannot be written. Start with [FullDisk].
package outputtest

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// FullDisk returns a file to which every write fails with ENOSPC.
func FullDisk(t *testing.T) *os.File {
	t.Helper()
	file, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	must.OK(t, err)
	t.Cleanup(func() { file.Close() })
	return file
}

// ClosedPipe returns a pipe whose reader has left.
func ClosedPipe(t *testing.T) *os.File {
	t.Helper()
	reader, writer, err := os.Pipe()
	must.OK(t, err)
	must.OK(t, reader.Close())
	t.Cleanup(func() { writer.Close() })
	return writer
}

const argsVariable = "OMEN_TEST_MAIN_ARGS"

// Main returns a command that runs a program's main function with args, in a copy of the test binary. That copy
// repeats the calling test up to this call, so a test may call Main only once.
func Main(t *testing.T, main func(), args ...string) *exec.Cmd {
	t.Helper()
	if lines := os.Getenv(argsVariable); lines != "" {
		os.Args = append(os.Args[:1], strings.Split(lines, "\n")...)
		main()
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), argsVariable+"="+strings.Join(args, "\n"))
	return cmd
}
