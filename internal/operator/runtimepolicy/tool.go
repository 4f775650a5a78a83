// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

const (
	// maxOutputSize exceeds the largest policy that a verifier accepts by default.
	maxOutputSize = 128 << 20
	// maxErrorSize limits how much of a program's output becomes part of an error.
	maxErrorSize = 500
)

// runKeylimePolicy runs keylime-policy and returns its standard output, even if the program fails.
//
// Python evaluates parts of Keylime's logging configuration, which the user keylime may own, so the program
// gets an empty configuration in tempDir. With /dev/null, Keylime would fall back to /etc/keylime.
//
// If the program runs in a container, the tenant's script mounts only tempDir, so every file in args must
// be in that directory.
func runKeylimePolicy(ctx context.Context, tempDir string, args ...string) (string, error) {
	logging := filepath.Join(tempDir, "logging.conf")
	if err := os.WriteFile(logging, nil, 0o600); err != nil {
		return "", err
	}
	var output []byte
	env := []string{"KEYLIME_LOGGING_CONFIG=" + logging, "OMEN_TENANT_DIR=" + tempDir}
	err := streamTool(ctx, toolInput{env: env}, readInto(&output), "keylime-policy", args...)
	return string(output), err
}

// queryPackage runs a program on a package file, and returns its standard output.
func queryPackage(ctx context.Context, path, name string, args ...string) (string, error) {
	var output []byte
	err := streamPackage(ctx, path, readInto(&output), name, args...)
	return string(output), err
}

func readInto(output *[]byte) func(io.Reader) error {
	return func(stdout io.Reader) (err error) {
		*output, err = safefs.ReadAll(stdout, maxOutputSize)
		return err
	}
}

// streamPackage runs a program on a package file, and passes its standard output to read. The
// program never sees the file's name, because rpm would run a %(command) in that name.
func streamPackage(ctx context.Context, path string, read func(io.Reader) error, name string, args ...string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	return streamTool(ctx, toolInput{stdin: file}, read, name, append(args, "/dev/stdin")...)
}

type toolInput struct {
	stdin io.Reader
	env   []string // added to the environment
}

// streamTool runs a program and passes its standard output to read.
func streamTool(ctx context.Context, input toolInput, read func(io.Reader) error, name string, args ...string) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var stderr tailWriter
	command := exec.CommandContext(ctx, name, args...)
	command.Stdin = input.stdin
	command.Env = append(os.Environ(), input.env...)
	command.Stderr = &stderr
	stdout, err := command.StdoutPipe()
	if err != nil {
		return err
	}
	err = command.Start()
	if errors.Is(err, exec.ErrNotFound) {
		return errhint.Errorf("run this command on the host of Keylime's tenant, and install "+name+" there", "%s is not in PATH", name)
	}
	if err != nil {
		return err
	}
	err = read(stdout)
	if err == nil {
		_, err = io.Copy(io.Discard, stdout) // a tar archive ends with padding
	}
	if err != nil {
		cancel()
		_ = stdout.Close() // also stops the program's children
		_ = command.Wait()
		return fmt.Errorf("read the output of %s: %w%s", name, err, errorSuffix(string(stderr.tail)))
	}
	if err := command.Wait(); err != nil {
		return fmt.Errorf("%s: %w%s", name, err, errorSuffix(string(stderr.tail)))
	}
	return nil
}

// errorSuffix formats the last lines of a program's output for the end of an error message. The very last
// line is often only a summary.
func errorSuffix(output string) string {
	output = strings.TrimSpace(output)
	if output == "" {
		return ""
	}
	lines := strings.Split(output, "\n")
	return ": " + termsafe.ShortLine(strings.Join(lines[max(0, len(lines)-3):], "; "), 2*maxErrorSize)
}

// A tailWriter keeps the last maxErrorSize bytes that were written to it.
type tailWriter struct{ tail []byte }

// Write implements [io.Writer].
func (w *tailWriter) Write(p []byte) (int, error) {
	w.tail = append(w.tail, p...)
	w.tail = w.tail[max(0, len(w.tail)-maxErrorSize):]
	return len(p), nil
}
