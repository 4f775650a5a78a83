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

	"funlab.casa/omen/install/account"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

// ReadAs reads a small regular file below root with the user and groups of an account, and without
// capabilities (setfsuid(2)). Links stay inside root. An unprivileged caller reads as itself.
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
		return errhint.Errorf(termsafe.Command("namei", "-l", name)+" shows which folder or file is closed to that user", "execute %s as user %s: %w", name, acct.Name, err)
	}
	return nil
}

// DeniedError says that AppArmor keeps a file from a service, whatever its mode says.
type DeniedError struct{ Profile, Path string }

func (e *DeniedError) Error() string {
	return fmt.Sprintf("AppArmor's profile %s denies it %s", e.Profile, e.Path)
}

// errChangeProfile means that this process may not take a profile.
var errChangeProfile = errors.New("cannot be confined by the profile")

// CheckProfile opens a file or folder as an account within a profile of AppArmor. A denial is a
// [DeniedError]; where this process may not take the profile, there is none.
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

// openAs opens a path below root as an account, and within an AppArmor profile if one is given, and
// calls use. The account needs no access to root itself.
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
		fd, err := safefs.Inside(base, name, flags)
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

// runInDisposableThread calls change and then do in a thread that ends afterwards, and the change with it.
func runInDisposableThread(setup, fn func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked
		err := setup()
		if err == nil {
			err = fn()
		}
		done <- err
	}()
	return <-done
}

// setFSCredentials makes the calling thread, and no other, this account for files.
func setFSCredentials(acct account.Account) error {
	if acct.UID == 0 {
		return nil
	}
	if err := unix.Setgroups(acct.Groups); err != nil {
		return fmt.Errorf("take the groups of %s: %w", acct.Name, err)
	}
	// These two report what was before, and fail in silence.
	_, setGIDErr := unix.SetfsgidRetGid(acct.GID)
	_, setUIDErr := unix.SetfsuidRetUid(acct.UID)
	gid, getGIDErr := unix.SetfsgidRetGid(-1)
	uid, getUIDErr := unix.SetfsuidRetUid(-1)
	if err := errors.Join(setGIDErr, setUIDErr, getGIDErr, getUIDErr); err != nil {
		return err
	}
	if uid != acct.UID || gid != acct.GID {
		return fmt.Errorf("become user %s for files: %w", acct.Name, unix.EPERM)
	}
	return nil
}

// appArmorDir has AppArmor's profiles, each in a file named as the program's path, with dots.
const appArmorDir = "/etc/apparmor.d"

// Profile names AppArmor's profile for a service, "" for none: that of its unit, else the one
// that the distribution has for its program. The kernel does not tell the agent's sandbox.
func Profile(ctx context.Context, c Controller) string {
	properties, _ := unitProperties(ctx, c)                                                                    //nolint:errcheck // the program's profile counts then
	if setting := propertyValue[[]any](properties, "AppArmorProfile"); len(setting) == 2 && setting[1] != "" { // (bs): optional, name
		return fmt.Sprint(setting[1])
	}
	return findProfile(appArmorDir, c.Executables())
}

// profileHeader begins a profile: "profile NAME PATH {", or only the path, which is its name then.
var profileHeader = regexp.MustCompile(`(?m)^(?:profile +"?([^ "{]+)|"?(/[^ "{]+)).*\{$`)

func findProfile(dir string, programs []string) string {
	for _, program := range programs {
		text, err := os.ReadFile(filepath.Join(dir, strings.ReplaceAll(strings.Trim(program, "/"), "/", ".")))
		if err != nil {
			continue
		}
		if match := profileHeader.FindSubmatch(text); match != nil {
			return string(match[1]) + string(match[2])
		}
	}
	return ""
}
