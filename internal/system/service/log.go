// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/util/sysquery"
)

// Limits on how much RecentLog returns.
const (
	recentLogLines = "500"     // lines of a unit's journal
	recentLogBytes = 256 << 10 // bytes of a log file
)

// ErrNoLog means that a service has neither a unit nor a log file.
var ErrNoLog = errors.New("the service has no log")

// RecentLog returns the tail of a service's log. The text is controlled by the service, so callers
// may search it but must not print it.
func RecentLog(ctx context.Context, c Controller) (string, error) {
	switch c := c.(type) {
	case *Unit:
		text, err := sysquery.Output(exec.CommandContext(ctx, "journalctl", "--quiet", "--output=cat", "--lines="+recentLogLines, "--unit="+c.name))
		if err != nil {
			return "", fmt.Errorf("read the journal of %s: %w", c.name, err)
		}
		return string(text), nil
	case *Process:
		if c.logPath() != "" {
			return readTail(c.logPath())
		}
	}
	return "", ErrNoLog
}

// readTail reads the end of a regular file. It does not follow a symlink or block on a FIFO,
// because the service's user may own the directory.
func readTail(path string) (string, error) {
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return "", err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return "", err
	}
	if !info.Mode().IsRegular() {
		return "", fmt.Errorf("%s is not a regular file", path)
	}
	text, err := io.ReadAll(io.NewSectionReader(file, max(0, info.Size()-recentLogBytes), recentLogBytes))
	return string(text), err
}
