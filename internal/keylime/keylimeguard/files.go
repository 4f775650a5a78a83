// SPDX-License-Identifier: Apache-2.0

package keylimeguard

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// CheckContainerFiles returns an error if a user other than root can change Keylime's configuration, or the
// Compose project, which may be "". The containers' units refuse to start under the same rule, so this
// function must agree with dist/keylime/check-files.sh.
func CheckContainerFiles(root, project string) error {
	err := checkConfig(root, "verifier", "registrar", "tenant", "ca", "logging")
	if err == nil && project != "" {
		err = checkDir(root, project)
	}
	if err != nil {
		const hint = `see "Let only root change the files" in the manual (keylime-containers.md)`
		return errhint.Errorf(hint, "its container runs as root, but %w", err)
	}
	return nil
}

// checkConfig returns an error unless only root can change the configuration of the components.
func checkConfig(root string, components ...string) error {
	for _, dir := range []string{keylime.ConfigDir, keylime.VendorDir} {
		for _, component := range components {
			mainFile := path.Join(dir, component+".conf")
			if err := checkPath(root, mainFile); err != nil {
				return err
			}
			if err := checkDir(root, mainFile+".d"); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkDir checks a directory and the files directly in it. Its subdirectories may hold other users' data.
func checkDir(root, dir string) error {
	if err := checkPath(root, dir); err != nil {
		return err
	}
	entries, err := os.ReadDir(filepath.Join(root, dir))
	if err != nil && !isMissing(err) {
		return err
	}
	for _, entry := range entries {
		name := dir + "/" + entry.Name()
		if info, err := os.Stat(filepath.Join(root, name)); err == nil && info.IsDir() {
			continue
		}
		if err := checkPath(root, name); err != nil {
			return err
		}
	}
	return nil
}

// checkPatterns checks the files that match each pattern. The pattern itself counts as a missing file, which
// checks the directory in which a new match would appear.
func checkPatterns(root string, patterns []string) error {
	for _, pattern := range patterns {
		matches, _ := filepath.Glob(filepath.Join(root, pattern)) //nolint:errcheck // an invalid pattern matches no files
		for _, name := range append(matches, pattern) {
			if err := checkPath(root, strings.TrimPrefix(name, root)); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkPath returns an error unless only root can change a file, or redirect its path. A missing file passes
// if only root can create it.
func checkPath(root, name string) error {
	resolved, _, err := safefs.ResolveTrusted(root, name)
	if err != nil && !isMissing(err) {
		return err
	}
	info, err := os.Lstat(filepath.Join(root, resolved))
	if err != nil {
		return err
	}
	return safefs.CheckRootOwned(resolved, info)
}

func isMissing(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR)
}
