// SPDX-License-Identifier: Apache-2.0

package truststore

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/gofrs/flock"
)

// lockFile is the path of the lock that serializes changes to the trust store. The file has mode
// 0600 and only root can write to its directory, because any user who can open a file can lock it.
// It is outside of the state directories, because all callers on a host share one trust store.
const lockFile = "/run/omen-agent/truststore.lock"

// lockTimeout bounds the wait for another process that changes the trust store.
const lockTimeout = time.Minute

// lock waits for exclusive access to the store. unlock removes the lock file, so that nothing is
// left in /run/omen-agent when the package is removed.
func (s Store) lock(ctx context.Context) (unlock func(), err error) {
	ctx, cancel := context.WithTimeout(ctx, lockTimeout)
	defer cancel()
	path := s.path(lockFile)
	for {
		lock, err := lockPath(ctx, path)
		// Retry if the previous holder removed the file, or an uninstallation removed its empty
		// directory.
		if errors.Is(err, fs.ErrNotExist) && ctx.Err() == nil {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("lock the system trust store (%s): %w", lockFile, err)
		}
		return func() {
			_ = os.Remove(path) // remove while still locked; a leftover file is simply reused
			_ = lock.Close()    // the file is empty, so no data can be lost
		}, nil
	}
}

// lockPath creates a file and locks it. It returns fs.ErrNotExist if the file was removed or
// replaced while lockPath waited for the lock.
func lockPath(ctx context.Context, path string) (*flock.Flock, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o711); err != nil {
		return nil, err
	}
	lock := flock.New(path, flock.SetFlag(os.O_CREATE|os.O_RDWR|syscall.O_NOFOLLOW), flock.SetPermissions(0o600))
	if _, err := lock.TryLockContext(ctx, 50*time.Millisecond); err != nil {
		return nil, err
	}
	if err := checkNotUnlinked(lock); err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return lock, nil
}

func checkNotUnlinked(lock *flock.Flock) error {
	lockedInfo, err := lock.Stat()
	if err != nil {
		return err
	}
	pathInfo, err := os.Lstat(lock.Path())
	if err != nil {
		return err
	}
	if !os.SameFile(lockedInfo, pathInfo) {
		return fs.ErrNotExist
	}
	return nil
}
