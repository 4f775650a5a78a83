// SPDX-License-Identifier: Apache-2.0

package sysquery

import (
	"bufio"
	"fmt"
	"io"
	"os/exec"

	"funlab.casa/omen/internal/util/termsafe"
)

// pipeSize is the capacity of a pipe on Linux.
const pipeSize = 64 << 10

// Stream runs cmd, and passes its standard output to read, which need not read all of it. An error includes what
// the program has printed to standard error.
func Stream(cmd *exec.Cmd, read func(io.Reader) error) error {
	var stderr truncatingBuffer
	cmd.Stderr = &stderr
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	err = read(bufio.NewReaderSize(stdout, pipeSize))
	if err == nil {
		_, err = io.Copy(io.Discard, stdout)
	}
	if err != nil {
		_ = cmd.Process.Kill()
		_ = stdout.Close() // also stops the program's children
		_ = cmd.Wait()
		return fmt.Errorf("read the output of %s: %w", cmd.Args[0], termsafe.WithOutput(err, string(stderr)))
	}
	if err := cmd.Wait(); err != nil {
		return fmt.Errorf("%s: %w", cmd.Args[0], termsafe.WithOutput(err, string(stderr)))
	}
	return nil
}
