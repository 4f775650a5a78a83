// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/gofrs/flock"
)

const (
	lockTimeout = time.Minute
	lockPoll    = 5 * time.Millisecond
)

var errLockTimeout = fmt.Errorf("another omen-agent process has held it for %s", lockTimeout)

// withLock calls do while it holds the lock file name in the state directory.
func (a *Agent) withLock(ctx context.Context, name string, do func() error) error {
	lock, err := a.lockState(ctx, name)
	if err != nil {
		return at(StepInstall, "", err)
	}
	defer func() { _ = lock.Close() }() // the lock ends with its descriptor
	return do()
}

// lockState locks a file in the state directory, or the directory itself if name is ".". It waits
// for at most lockTimeout.
func (a *Agent) lockState(ctx context.Context, name string) (*flock.Flock, error) {
	if err := makePrivateDir(a.tpm.StateDir); err != nil {
		return nil, err
	}
	flags := os.O_RDONLY | os.O_CREATE
	if name == "." {
		flags = os.O_RDONLY
	}
	lock := flock.New(filepath.Join(a.tpm.StateDir, name), flock.SetFlag(flags), flock.SetPermissions(0o600))
	ctx, cancel := context.WithTimeoutCause(ctx, lockTimeout, errLockTimeout)
	defer cancel()
	_, err := lock.TryLockContext(ctx, lockPoll)
	if errors.Is(err, context.DeadlineExceeded) {
		err = context.Cause(ctx)
	}
	if err != nil {
		return nil, fmt.Errorf("lock %s: %w", lock.Path(), err)
	}
	return lock, nil
}

// makePrivateDir creates a directory that only its owner can open, or restricts an existing one. Any
// user who can open a file or directory can hold a lock on it.
func makePrivateDir(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	info, err := os.Stat(dir)
	if err != nil || info.Mode().Perm()&0o077 == 0 {
		return err
	}
	return os.Chmod(dir, 0o700)
}
