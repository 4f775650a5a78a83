// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/util/errhint"
)

const (
	// lockName is the name of the lock file, which is next to agent.toml. The file has mode 0600,
	// because any user who can open it could hold the lock. It exists only while a join runs, so
	// that a failed join leaves nothing behind.
	lockName = ".join.lock"

	// lockTimeout limits the wait for a concurrent join. It allows for a renewal that restarts
	// slow services.
	lockTimeout      = 5 * time.Minute
	lockPollInterval = 200 * time.Millisecond
)

// lock acquires the join lock, waiting up to timeout for another join to release it. The close
// method releases the lock.
func (d *configDir) lock(ctx context.Context, timeout time.Duration) error {
	path := d.Path() + "/" + lockName
	deadline := time.After(timeout)
	for attempt := 0; ; attempt++ {
		locked, err := d.tryLock()
		if err != nil {
			return fmt.Errorf("lock %s: %w", path, err)
		}
		if locked {
			return nil
		}
		if attempt == 0 {
			d.log.Info("another omen-agent join is running on this host; waiting for it", "lock", path)
			d.logRunningReloads()
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("wait for the lock %s: %w", path, ctx.Err())
		case <-deadline:
			return errhint.Errorf("wait for the other join to finish, or stop it. Then run the same command again",
				"another omen-agent join still holds the lock %s after %s", path, timeout)
		case <-time.After(lockPollInterval):
		}
	}
}

// logRunningReloads names the reload commands that may be holding up another join.
func (d *configDir) logRunningReloads() {
	sets, _ := new(install.Installer).Sets() // an error only omits the message
	for _, set := range sets {
		if reload := (&install.Installer{Set: set}).Reloading(); reload != nil {
			d.log.Info("waiting for the reload command of an earlier join", "command", reload.Command, "since", reload.Since)
		}
	}
}

// tryLock tries to acquire the join lock without blocking, and reports whether it succeeded.
func (d *configDir) tryLock() (bool, error) {
	file, err := d.OpenAppend(lockName, 0o600)
	if err != nil {
		return false, err
	}
	locked, err := d.lockFile(file)
	if !locked {
		return false, errors.Join(err, file.Close())
	}
	d.heldLock = file
	return true, nil
}

// lockFile calls flock(2) on an open lock file, and reports whether it acquired the lock. It
// returns false if the previous holder has removed the file in the meantime, because locking a
// removed file does not keep other processes out.
func (d *configDir) lockFile(file *os.File) (bool, error) {
	err := unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	var opened, current unix.Stat_t
	if err := unix.Fstat(int(file.Fd()), &opened); err != nil {
		return false, err
	}
	err = unix.Fstatat(d.FD(), lockName, &current, unix.AT_SYMLINK_NOFOLLOW)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil && opened.Ino == current.Ino, err
}

// unlock removes the lock file, then releases the lock. If the removal fails, the next join reuses
// the file.
func (d *configDir) unlock() {
	if d.heldLock == nil {
		return
	}
	_ = d.Remove(lockName)
	_ = d.heldLock.Close()
	d.heldLock = nil
}
