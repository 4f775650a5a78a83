// SPDX-License-Identifier: Apache-2.0

package programfiles

import (
	"errors"
	"os"
	"path/filepath"

	"funlab.casa/omen/internal/util/safefs"
)

// The paths of the hooks. dist/deb/prerm.sh names them too.
const (
	// AptHookFile sorts before 70debconf, which would otherwise run the configuration script of a refused package.
	AptHookFile  = "/etc/apt/apt.conf.d/10omen-agent"
	DpkgHookFile = "/etc/dpkg/dpkg.cfg.d/omen-agent"
)

const (
	hookComment = "# omen-agent writes this file while the host has attest_programs, and removes it afterwards.\n" +
		`# See "If apt refuses a package" in the manual (keylime.md).` + "\n"
	// hookCommand succeeds without omen-agent, so that a hook that is left behind blocks nothing. The shell tests
	// the override, which therefore also works if omen-agent is broken.
	hookCommand = "[ x$OMEN_ALLOW_PACKAGES = x1 ] || [ ! -x /usr/bin/omen-agent ] || /usr/bin/omen-agent allow-packages"
)

// The contents of the hooks.
const (
	AptHook  = hookComment + `DPkg::Pre-Install-Pkgs { "` + hookCommand + ` --apt"; };` + "\n"
	DpkgHook = hookComment + "pre-invoke=case $DPKG_HOOK_ACTION in install|unpack) " + hookCommand + " --dpkg $PPID;; esac\n" +
		"post-invoke=" + hookCommand + " --diversions || true\n" // it is too late to refuse anything
)

type hook struct{ path, text string }

func hooks() []hook {
	return []hook{{AptHookFile, AptHook}, {DpkgHookFile, DpkgHook}}
}

func (h hook) isInstalled(root string) bool {
	text, err := safefs.ReadFile(filepath.Join(root, h.path), maxFileSize)
	return err == nil && string(text) == h.text
}

// HasHooks reports whether both hooks are installed and unchanged.
func HasHooks(root string) bool {
	for _, h := range hooks() {
		if !h.isInstalled(root) {
			return false
		}
	}
	return true
}

func installHooks(root string) error {
	for _, h := range hooks() {
		if h.isInstalled(root) {
			continue
		}
		if err := write(filepath.Join(root, h.path), []byte(h.text)); err != nil {
			return err
		}
	}
	return nil
}

// RemoveHooks removes the hooks. That also ends the delay of the Keylime agent at later boots.
func RemoveHooks(root string) error {
	var errs []error
	for _, h := range hooks() {
		// Check first, because a read-only file system also refuses to remove a file that does not exist.
		isPresent, err := exists(root, h.path)
		if isPresent {
			err = safefs.IgnoreNotExist(os.Remove(filepath.Join(root, h.path)))
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}
