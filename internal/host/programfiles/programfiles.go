// SPDX-License-Identifier: Apache-2.0

// Package programfiles installs the files that a host with attest_programs needs: the hooks of apt and dpkg,
// the IMA policy, and the settings that keep generated scripts out of world-writable directories.
//
// Start with [Install]. The hooks belong to omen-agent, and [RemoveHooks] removes them. The other files belong
// to the site as soon as they exist. They are never replaced or removed, because any runtime policy needs them.
//
// [Inspect] and [FindGap] tell what the kernel measures.
//
// In each function, root is the root directory of the host's file system.
package programfiles

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/util/safefs"
)

const (
	// templateDir holds the package's copies of the files, which the manual also installs by hand.
	templateDir = "/usr/share/omen-agent/ima"
	// maxFileSize is the size limit for the files that this package reads whole, in bytes.
	maxFileSize = 1 << 20
)

// Install writes each file that is missing. It does not load the IMA policy, because the log would then lack
// the programs of this boot, which run again later. It does nothing on a host without apt.
func Install(root string) error {
	hasApt, err := hasApt(root)
	if err != nil || !hasApt {
		return err
	}
	// The files are independent of each other.
	hooksErr := installHooks(root)
	policyErr := installIMAPolicy(root)
	initramfsErr := copyTemplate(root, "initramfs-tools.conf", "/etc/initramfs-tools/conf.d/omen")
	dracutErr := copyTemplate(root, "dracut.conf", "/etc/dracut.conf.d/omen.conf")
	debconfErr := configureDebconf(root)
	return errors.Join(hooksErr, policyErr, initramfsErr, dracutErr, debconfErr)
}

// PackageManager returns the value for [report.Report.PackageManager].
func PackageManager(root string) string {
	if isPresent, _ := hasApt(root); isPresent { // Inspect reports the error
		return report.Apt
	}
	return report.NoApt
}

func hasApt(root string) (bool, error) { return exists(root, "/usr/bin/apt-get") }

// configureDebconf keeps the debconf of Debian 11 and Ubuntu 22.04 from running packages' scripts in /tmp.
// Later versions name the same directory themselves.
func configureDebconf(root string) error {
	const dir = "/var/cache/debconf/tmp.ci"
	script, err := safefs.ReadFile(filepath.Join(root, "/usr/sbin/dpkg-preconfigure"), maxFileSize)
	if err != nil || bytes.Contains(script, []byte(dir)) {
		return safefs.IgnoreNotExist(err)
	}
	if err := makeDir(filepath.Join(root, dir)); err != nil {
		return err
	}
	return create(root, "/etc/apt/apt.conf.d/50omen", []byte(`APT::ExtractTemplates::TempDir "`+dir+`";`+"\n"))
}

// copyTemplate creates the file at path from a template, unless it exists.
func copyTemplate(root, template, path string) error {
	content, err := safefs.ReadFile(filepath.Join(root, templateDir, template), maxFileSize)
	if err != nil {
		return err
	}
	return create(root, path, content)
}

// create writes a file, unless something exists at its path. That includes a dangling symlink.
func create(root, path string, content []byte) error {
	isTaken, err := exists(root, path)
	if err != nil || isTaken {
		return err
	}
	return write(filepath.Join(root, path), content)
}

func write(path string, content []byte) error {
	if err := makeDir(filepath.Dir(path)); err != nil {
		return err
	}
	return safefs.WriteFileSynced(path, content, 0o644)
}

// makeDir is like os.MkdirAll with mode 0755, but overrides the daemon's umask.
func makeDir(dir string) error {
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := makeDir(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return os.Chmod(dir, 0o755)
}

func exists(root, path string) (bool, error) {
	_, err := os.Lstat(filepath.Join(root, path))
	return err == nil, safefs.IgnoreNotExist(err)
}
