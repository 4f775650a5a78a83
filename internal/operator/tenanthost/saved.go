// SPDX-License-Identifier: Apache-2.0

package tenanthost

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"regexp"

	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/runtimepolicy"
	"funlab.casa/omen/internal/shared/savedpaths"
	"funlab.casa/omen/internal/util/safefs"
)

// systemChecksumDir holds the lists that root has saved. Every user can read them, because omen-setup needs
// root and "omen apply" does not.
const systemChecksumDir = savedpaths.Checksums

// These start the names of the saved lists.
const (
	packagePrefix = "omen-agent"
	imagePrefix   = "keylime-agent"
)

// savedName captures the prefix and the escaped version of a saved list. The digest tells its builds apart.
var savedName = regexp.MustCompile(`^(` + packagePrefix + `|` + imagePrefix + `)_(.+)_[0-9a-f]{12}\.sha256$`)

// A ChecksumStore keeps the checksums of what this machine installs on hosts. A host may get attest_programs long
// after the package file and the image are gone, and no digest may come from the host itself.
type ChecksumStore struct {
	Dirs []string // the last receives new lists
}

// DefaultChecksumStore returns the store of the current user. Root trusts no other user's lists.
func DefaultChecksumStore() ChecksumStore {
	store := ChecksumStore{Dirs: []string{systemChecksumDir}}
	home, err := os.UserHomeDir()
	if os.Geteuid() != 0 && err == nil {
		stateDir := cmp.Or(os.Getenv("XDG_STATE_HOME"), filepath.Join(home, ".local", "state"))
		store.Dirs = append(store.Dirs, filepath.Join(stateDir, "omen", "checksums"))
	}
	return store
}

// SavePackage saves the checksums of a package of omen-agent.
func (s ChecksumStore) SavePackage(ctx context.Context, file, version string) error {
	return s.save(ctx, file, packagePrefix, version)
}

// SaveImage saves the checksums of an unpacked image of the Keylime agent.
func (s ChecksumStore) SaveImage(ctx context.Context, dir, tag string) error {
	return s.save(ctx, dir, imagePrefix, tag)
}

func (s ChecksumStore) save(ctx context.Context, source, prefix, version string) error {
	const withMarkers = true // the lists are only for additions
	checksums, err := runtimepolicy.Checksums(ctx, source, withMarkers)
	if err != nil {
		return err
	}
	dir := s.Dirs[len(s.Dirs)-1]
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	if err := os.Chmod(dir, 0o755); err != nil { // whatever the umask is
		return err
	}
	name := fmt.Sprintf("%s_%s_%.6x.sha256", prefix, url.PathEscape(version), sha256.Sum256(checksums))
	return safefs.WriteFileSynced(filepath.Join(dir, name), checksums, 0o644)
}

// List returns the saved lists.
func (s ChecksumStore) List() (saved []planner.SavedChecksums, err error) {
	for _, dir := range s.Dirs {
		entries, err := os.ReadDir(dir)
		if err := safefs.IgnoreNotExist(err); err != nil {
			return nil, fmt.Errorf("list the saved checksums: %w", err)
		}
		for _, entry := range entries {
			fields := savedName.FindStringSubmatch(entry.Name())
			if fields == nil {
				continue
			}
			if version, err := url.PathUnescape(fields[2]); err == nil {
				saved = append(saved, planner.SavedChecksums{File: filepath.Join(dir, entry.Name()), Version: version, IsImage: fields[1] == imagePrefix})
			}
		}
	}
	return saved, nil
}
