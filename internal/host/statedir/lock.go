// SPDX-License-Identifier: Apache-2.0

package statedir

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
	lockTimeout      = time.Minute
	lockPollInterval = 5 * time.Millisecond
)

var errLockTimeout = fmt.Errorf("another omen-agent process has held it for %s", lockTimeout)

// Lock takes an exclusive flock on the named file in dir, or on dir itself if name is ".". It
// creates dir and the file if necessary, and waits for at most a minute.
func Lock(ctx context.Context, dir, name string) (*flock.Flock, error) {
	if err := makePrivateDir(dir); err != nil {
		return nil, err
	}
	flags := os.O_RDONLY | os.O_CREATE
	if name == "." {
		flags = os.O_RDONLY
	}
	lock := flock.New(filepath.Join(dir, name), flock.SetFlag(flags), flock.SetPermissions(0o600))
	ctx, cancel := context.WithTimeoutCause(ctx, lockTimeout, errLockTimeout)
	defer cancel()
	_, err := lock.TryLockContext(ctx, lockPollInterval)
	if errors.Is(err, context.DeadlineExceeded) {
		err = context.Cause(ctx)
	}
	if err != nil {
		return nil, fmt.Errorf("lock %s: %w", lock.Path(), err)
	}
	return lock, nil
}

// makePrivateDir creates a directory that only its owner can open, or restricts an existing
// directory. This matters because any user who can open a file or directory can also lock it.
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
