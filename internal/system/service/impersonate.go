// SPDX-License-Identifier: Apache-2.0

package service

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/system/account"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

// ReadAs reads a small regular file below root with the UID and groups of an account. It uses
// setfsuid(2), which also drops the file system capabilities. Symlinks cannot escape root. An
// unprivileged caller reads the file as itself.
func ReadAs(root string, acct account.Account, name string, limit int64) ([]byte, error) {
	var content []byte
	err := openAs(root, acct, "", name, readFlags, func(file *os.File) error {
		info, err := file.Stat()
		if err != nil || !info.Mode().IsRegular() {
			return errors.Join(fs.ErrInvalid, err)
		}
		content, err = safefs.ReadAll(file, limit)
		return err
	})
	if err != nil {
		return content, fmt.Errorf("read %s as user %s: %w", name, acct.Name, err)
	}
	return content, nil
}

const readFlags = unix.O_RDONLY | unix.O_NONBLOCK | unix.O_NOCTTY

// checkExecutable returns an error unless an account may execute a file.
func checkExecutable(root string, acct account.Account, name string) error {
	err := openAs(root, acct, "", name, unix.O_PATH, func(file *os.File) error {
		return unix.Faccessat(int(file.Fd()), "", unix.X_OK, unix.AT_EACCESS|unix.AT_EMPTY_PATH)
	})
	if err != nil {
		return errhint.Errorf("to see which directory or file that user cannot access, run: "+termsafe.Command("namei", "-l", name), "execute %s as user %s: %w", name, acct.Name, err)
	}
	return nil
}

// DeniedError is returned if an AppArmor profile denies a service access to a file, regardless of
// the file's mode.
type DeniedError struct{ Profile, Path string }

func (e *DeniedError) Error() string {
	return fmt.Sprintf("AppArmor profile %s denies access to %s", e.Profile, e.Path)
}

// errChangeProfile means that this process is not allowed to switch to an AppArmor profile.
var errChangeProfile = errors.New("cannot switch to the AppArmor profile")

// CheckProfile opens a file or directory as an account, confined by an AppArmor profile. It returns
// a [DeniedError] if access is denied. It returns nil if this process cannot switch to the profile.
func CheckProfile(root string, acct account.Account, profile, name string) error {
	if profile == "" || os.Geteuid() != 0 {
		return nil
	}
	err := openAs(root, acct, profile, name, readFlags, func(*os.File) error { return nil })
	switch {
	case errors.Is(err, errChangeProfile):
		return nil
	case errors.Is(err, unix.EACCES):
		return &DeniedError{profile, name}
	}
	return err
}

// openAs opens a path below root as an account, and calls use with the file. If profile is not
// empty, the open is also confined by that AppArmor profile. The account does not need access to
// the root directory itself.
func openAs(root string, acct account.Account, profile, name string, flags int, use func(*os.File) error) error {
	base, err := unix.Open(root, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(base)
	open := func() error {
		if profile != "" && writeAppArmorAttr("current", "changeprofile "+profile) != nil {
			return errChangeProfile
		}
		fd, err := safefs.OpenInRoot(base, name, flags)
		if err != nil {
			return err
		}
		file := os.NewFile(uintptr(fd), name)
		defer file.Close()
		return use(file)
	}
	if profile == "" && (os.Geteuid() != 0 || acct.UID == 0) {
		return open()
	}
	return runInDisposableThread(func() error { return setFSCredentials(acct) }, open)
}

// runInDisposableThread calls setup and then fn on a dedicated OS thread. The thread exits
// afterwards, so the credentials or labels that setup changes do not leak to other goroutines.
func runInDisposableThread(setup, fn func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
		err := setup()
		if err == nil {
			err = fn()
		}
		done <- err
	}()
	return <-done
}

// setFSCredentials sets the file system UID and GID and the supplementary groups of the calling
// thread to those of acct. Other threads are unaffected.
func setFSCredentials(acct account.Account) error {
	if acct.UID == 0 {
		return nil
	}
	if err := unix.Setgroups(acct.Groups); err != nil {
		return fmt.Errorf("switch to the groups of %s: %w", acct.Name, err)
	}
	// setfsgid(2) and setfsuid(2) return the previous ID and do not report failure, so read the IDs
	// back.
	_, setGIDErr := unix.SetfsgidRetGid(acct.GID)
	_, setUIDErr := unix.SetfsuidRetUid(acct.UID)
	gid, getGIDErr := unix.SetfsgidRetGid(-1)
	uid, getUIDErr := unix.SetfsuidRetUid(-1)
	if err := errors.Join(setGIDErr, setUIDErr, getGIDErr, getUIDErr); err != nil {
		return err
	}
	if uid != acct.UID || gid != acct.GID {
		return fmt.Errorf("access files as user %s: %w", acct.Name, unix.EPERM)
	}
	return nil
}

// appArmorDir holds the AppArmor profiles. Each file is named after the program's path, with dots
// instead of slashes.
const appArmorDir = "/etc/apparmor.d"

// Profile returns the name of a service's AppArmor profile, or "" if it has no profile. It uses the
// unit's AppArmorProfile= if that is set, and otherwise the distribution's profile for the program.
// omen-agent's sandbox prevents it from querying the kernel.
func Profile(ctx context.Context, c Controller) string {
	properties, _ := unitProperties(ctx, c) //nolint:errcheck // fall back to the program's profile
	// The D-Bus type is (bs): whether the profile is optional, and its name.
	if setting := propertyValue[[]any](properties, "AppArmorProfile"); len(setting) == 2 && setting[1] != "" {
		return fmt.Sprint(setting[1])
	}
	return findProfile(appArmorDir, c.Executables())
}

// profileHeaderPattern matches the first line of a profile. That is either "profile NAME PATH {" or "PATH
// {", in which case the path is the profile's name.
var profileHeaderPattern = regexp.MustCompile(`(?m)^(?:profile +"?([^ "{]+)|"?(/[^ "{]+)).*\{$`)

func findProfile(dir string, programs []string) string {
	for _, program := range programs {
		text, err := os.ReadFile(filepath.Join(dir, strings.ReplaceAll(strings.Trim(program, "/"), "/", ".")))
		if err != nil {
			continue
		}
		if match := profileHeaderPattern.FindSubmatch(text); match != nil {
			return string(match[1]) + string(match[2])
		}
	}
	return ""
}
