// SPDX-License-Identifier: Apache-2.0

package dpkg

import (
	"crypto/md5" //nolint:gosec // only selects a package's file, whose SHA-256 the tenant's host computes
	"encoding/hex"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/util/safefs"
)

const (
	// ucfRegistry has a line "PACKAGE PATH" for each configuration file that ucf has copied.
	ucfRegistry = "/var/lib/ucf/registry"

	maxCopies   = 200 // leaves most of a list to the packages
	maxCopySize = 16 << 20
)

// copies returns the programs below /etc, and those of ucf, that are unchanged copies of a package's file. It
// leaves out what it cannot read, because such a file must not stop apt.
func (s System) copies() (copies []packagelist.Diversion) {
	candidates := s.hashPossibleCopies()
	if len(candidates) == 0 {
		return nil
	}
	lists, _ := filepath.Glob(s.path(adminDir, "info", "*.md5sums"))
	for _, list := range lists {
		text, _ := os.ReadFile(list)
		copies = append(copies, matchCopies(string(text), candidates)...)
	}
	return copies[:min(len(copies), maxCopies)]
}

// matchCopies compares the lines "MD5  PATH" of one package with the candidates.
func matchCopies(md5sums string, candidates map[string][]string) (copies []packagelist.Diversion) {
	for line := range strings.SplitSeq(md5sums, "\n") {
		digest, name, _ := strings.Cut(line, "  ")
		for _, candidate := range candidates[digest] {
			d := packagelist.Diversion{From: filepath.Join("/", name), To: candidate}
			if d.From != d.To && d.IsValid() && d.IsCompact() {
				copies = append(copies, d)
			}
		}
	}
	return copies
}

// hashPossibleCopies returns the names of the programs that may be copies, by their MD5 digest.
func (s System) hashPossibleCopies() map[string][]string {
	candidates := map[string][]string{}
	add := func(name string) {
		if digest := hashExecutable(s.path(name)); digest != "" {
			candidates[digest] = append(candidates[digest], name)
		}
	}
	_ = filepath.WalkDir(s.path("/etc"), func(path string, entry fs.DirEntry, _ error) error {
		if entry != nil && entry.Type().IsRegular() {
			add(s.nameOf(path))
		}
		return nil
	})
	registry, _ := os.ReadFile(s.path(ucfRegistry))
	for line := range strings.Lines(string(registry)) {
		if fields := strings.Fields(line); len(fields) == 2 && !strings.HasPrefix(fields[1], "/etc/") {
			add(fields[1])
		}
	}
	return candidates
}

// hashExecutable returns "" unless a file may be executed, and a policy lists its content whatever the mode of
// the original is.
func hashExecutable(path string) string {
	info, err := os.Lstat(path)
	if err != nil || !info.Mode().IsRegular() || info.Mode()&0o111 == 0 {
		return ""
	}
	content, err := safefs.ReadFile(path, maxCopySize)
	if err != nil || !allowlist.IsProgram("", 0, content) {
		return ""
	}
	digest := md5.Sum(content) //nolint:gosec // see the import
	return hex.EncodeToString(digest[:])
}
