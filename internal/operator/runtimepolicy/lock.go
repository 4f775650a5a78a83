// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/util/errhint"
)

// lockPolicy keeps this user's other commands from changing a policy until the file is closed. The
// verifier has no conditional update, so one of two concurrent changes would be lost.
func lockPolicy(name string) (*os.File, error) {
	dir, err := lockDir()
	if err != nil {
		return nil, fmt.Errorf("find a directory for the lock file: %w", err)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	file, err := os.OpenFile(filepath.Join(dir, "runtime-policy-"+name+".lock"), os.O_CREATE|os.O_RDWR|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, err
	}
	err = unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		err = errhint.Errorf("run this command again when the other has finished", "another command is changing the runtime policy %q", name)
	}
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

func lockDir() (string, error) {
	if cache, err := os.UserCacheDir(); err == nil {
		return filepath.Join(cache, "omen"), nil
	}
	// A systemd service has no HOME by default.
	account, err := user.Current()
	if err != nil {
		return "", err
	}
	return filepath.Join(account.HomeDir, ".cache", "omen"), nil
}
