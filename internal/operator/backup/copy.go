// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"time"

	"funlab.casa/omen/internal/util/errhint"
)

// copyFiles continues after a failure, because the snapshot is worth having without the archive.
func (j Job) copyFiles(ctx context.Context, paths []string) error {
	if j.CopyTo == "" {
		return nil
	}
	var failures []error
	for _, path := range paths {
		command := copyCommand(ctx, j.CopyTo, path)
		command.Stdout = j.Output
		command.Stderr = j.Output
		command.WaitDelay = time.Second
		// A background child of a program that has succeeded may keep its output open.
		if err := command.Run(); err != nil && !errors.Is(err, exec.ErrWaitDelay) {
			failures = append(failures, j.copyError(path, err))
		}
	}
	return errors.Join(failures...)
}

func (j Job) copyError(path string, err error) error {
	if !isSCPTarget(j.CopyTo) {
		return fmt.Errorf("copy %s with %s: %w", path, j.CopyTo, err)
	}
	return errhint.Errorf("root must reach that machine over SSH with a key that has no passphrase, and with a stored host key. That machine must offer SFTP, and the directory there must be writable",
		"copy %s to %s: scp: %w", path, j.CopyTo, err)
}

// isSCPTarget applies scp's own rule, which is a colon before any slash.
func isSCPTarget(target string) bool {
	host, _, hasColon := strings.Cut(target, ":")
	return hasColon && host != "" && !strings.Contains(host, "/")
}

func copyCommand(ctx context.Context, target, path string) *exec.Cmd {
	if !isSCPTarget(target) {
		return exec.CommandContext(ctx, "/bin/sh", "-c", `exec "$0" "$1"`, target, path) // a script may lack "#!"
	}
	// With -d, the target is a directory, which OpenSSH 9 creates. Otherwise scp would take a missing directory for
	// the name of a file, and each copy would replace the last.
	return exec.CommandContext(ctx, "scp", "-B", "-d", "-o", "ConnectTimeout=30", "-o", "ServerAliveInterval=30", "--", path, target)
}
