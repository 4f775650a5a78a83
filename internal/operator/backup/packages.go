// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"archive/tar"
	"errors"
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"

	"funlab.casa/omen/internal/shared/savedpaths"
	"funlab.casa/omen/internal/util/safefs"
)

// addPackageFiles adds what attest_programs needs, and Omen cannot download again.
func (c *collector) addPackageFiles() error {
	c.addTree(MachineFiles, savedpaths.Checksums, nil)
	c.addSources(MachineFiles, savedpaths.PackageSources)
	if !exists(c.Path(savedpaths.PackageCache)) { // no host has named a package to this machine
		return nil
	}
	for _, name := range []string{"/etc/apt/sources.list", "/etc/apt/sources.list.d"} {
		c.addSources(AptSources, name)
	}
	for _, name := range []string{"/etc/apt/trusted.gpg", "/etc/apt/trusted.gpg.d", "/etc/apt/auth.conf", "/etc/apt/auth.conf.d"} {
		c.addTree(SitePrograms, name, nil)
	}
	return c.addPackageRecords()
}

// signedByPattern matches the value of Signed-By in both formats of apt's sources, with its continuation lines.
var signedByPattern = regexp.MustCompile(`(?im)^signed-by:(.*(?:\n[ \t].*)*)|^[^#\n]*signed-by\+?=([^\s\]]+)`)

// addSources adds a file of apt sources, or a directory of such files, and the keys that they name.
func (c *collector) addSources(group Group, name string) {
	c.addTree(group, name, nil)
	text := strings.Join(c.readLines(name, name+"/*"), "\n")
	isSeparator := func(r rune) bool { return strings.ContainsRune(" \t\r\n\",", r) }
	for _, match := range signedByPattern.FindAllStringSubmatch(text, -1) {
		for key := range strings.FieldsFuncSeq(match[1]+match[2], isSeparator) {
			info, err := os.Stat(c.Path(key))
			isFile := path.IsAbs(key) && err == nil && info.Mode().IsRegular()
			if !isFile { // a fingerprint, or a part of an inline key
				continue
			}
			c.fail(c.addFile(SitePrograms, key))
		}
	}
}

// addPackageRecords adds the digests of each package, which may have left its archive. It follows no symlink
// inside the cache, because the cache's user handles files from the network.
func (c *collector) addPackageRecords() error {
	cache, err := safefs.Open(c.Path("/"), savedpaths.PackageCache)
	if err != nil {
		return err
	}
	defer cache.Close()
	records, err := cache.OpenSubdir(savedpaths.PackageRecords)
	if err != nil {
		return safefs.IgnoreNotExist(err)
	}
	defer records.Close()
	names, err := records.Names()
	if err != nil {
		return err
	}
	for _, name := range names {
		record, err := records.Read(name, maxFileSize)
		if strings.HasPrefix(name, ".") || errors.Is(err, fs.ErrNotExist) { // a temporary file, or a record that has just expired
			continue
		}
		if errors.Is(err, safefs.ErrTooLarge) {
			c.leaveOutLargeFile(path.Join(savedpaths.PackageCache, savedpaths.PackageRecords, name))
			continue
		}
		if err != nil {
			c.fail(err)
			continue
		}
		// The record gets root as its owner. systemd hands the directory to the unit's user at its next start.
		header := &tar.Header{Name: string(MachineFiles) + path.Join(savedpaths.PackageCache, savedpaths.PackageRecords, name), Mode: 0o644, ModTime: c.manifest.Time}
		if err := c.writeEntry(header, record.Content); err != nil {
			return err
		}
	}
	return nil
}
