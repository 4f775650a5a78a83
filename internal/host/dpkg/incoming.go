// SPDX-License-Identifier: Apache-2.0

package dpkg

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/shared/packagelist"
)

// maxDownloadAge is how long a cached file counts as a pending download, if no version of its package is
// installed. An older file is a leftover, such as a removed kernel. apt's daily job downloads upgrades up to
// a day before it installs them.
const maxDownloadAge = 48 * time.Hour

// Describe returns the package in a .deb file, and the file's digest.
func Describe(ctx context.Context, path string) (packagelist.File, error) {
	digest, err := hashFile(path)
	if err != nil {
		return packagelist.File{}, err
	}
	output, err := run(ctx, "dpkg-deb", "--show", "--showformat="+packageFormat, "--", path)
	if err != nil {
		return packagelist.File{}, fmt.Errorf("read %s: %w", path, err)
	}
	p, ok := parsePackage(output)
	if !ok {
		return packagelist.File{}, fmt.Errorf("%s has an invalid name, architecture or version: %.200q", path, output)
	}
	return packagelist.File{Package: p, SHA256: digest}, nil
}

func hashFile(path string) (string, error) {
	info, err := os.Stat(path)
	if err != nil {
		return "", err
	}
	if !info.Mode().IsRegular() { // reading a pipe would leave nothing for dpkg
		return "", fmt.Errorf("%s is not a regular file", path)
	}
	return allowlist.HashFile(path)
}

// Downloaded returns the packages in apt's cache that the current run of apt may install later.
// unattended-upgrades downloads everything first, and then installs a few packages at a time. The result
// only saves requests, so it leaves out what cannot be read.
func (s System) Downloaded(ctx context.Context, installed []packagelist.Package, now time.Time) (files []packagelist.File) {
	dir := s.cacheDir(ctx)
	entries, _ := os.ReadDir(dir)
	for _, entry := range entries {
		path := filepath.Join(dir, entry.Name())
		p, ok := parseCacheName(entry.Name())
		if !ok || !isPending(ctx, path, p, installed, now) {
			continue
		}
		if digest, err := hashFile(path); err == nil {
			files = append(files, packagelist.File{Package: p, SHA256: digest})
		}
	}
	return files
}

func (s System) cacheDir(ctx context.Context) string {
	output, _ := run(ctx, "apt-config", "shell", "dir", "Dir::Cache::Archives/d")
	return s.path(strings.Trim(strings.TrimPrefix(output, "dir="), "'\n"))
}

// parseCacheName parses the name that apt gives to a download, such as tar_1%3a1.35-1_amd64.deb.
func parseCacheName(name string) (packagelist.Package, bool) {
	name, isDeb := strings.CutSuffix(name, ".deb")
	name, err := url.PathUnescape(name)
	fields := strings.Split(name, "_")
	if !isDeb || err != nil || len(fields) != 3 {
		return packagelist.Package{}, false
	}
	p := packagelist.Package{Name: fields[0], Version: fields[1], Architecture: fields[2]}
	return p, p.IsValid()
}

// isPending reports whether the cached file at path is an upgrade, or a recent download of a new package.
func isPending(ctx context.Context, path string, p packagelist.Package, installed []packagelist.Package, now time.Time) bool {
	i := slices.IndexFunc(installed, func(other packagelist.Package) bool { return other.Name == p.Name })
	if i < 0 {
		downloadedAt, err := changeTime(path) // apt sets the modification time to the mirror's
		return err == nil && now.Sub(downloadedAt) < maxDownloadAge
	}
	if p.Version == installed[i].Version {
		return false
	}
	_, err := run(ctx, "dpkg", "--compare-versions", "--", p.Version, "gt", installed[i].Version)
	return err == nil
}

func changeTime(path string) (time.Time, error) {
	var stat unix.Stat_t
	err := unix.Stat(path, &stat)
	return time.Unix(stat.Ctim.Unix()), err
}
