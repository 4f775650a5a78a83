// SPDX-License-Identifier: Apache-2.0

// Package buildinfo determines the version of a program that was built without the Makefile.
//
// The Makefile passes the output of tools/version.sh to the linker. That script describes the
// format of development versions. This package derives the same format from what Go records.
package buildinfo

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"regexp"
	"runtime/debug"
	"strings"
)

// Development is the prefix of all development versions. It names the next release, and sorts
// before that release but after all earlier releases. tools/version.sh reads this line.
const Development = "v0.3.0-dev"

// Unset is the placeholder for a version that the linker did not set.
const Unset = "dev"

// Version returns linkerVersion unless it is [Unset]. In that case it returns the release version
// that "go install" has recorded, or else a development version.
func Version(linkerVersion string) string {
	if linkerVersion != Unset {
		return linkerVersion
	}
	var module string
	if info, ok := debug.ReadBuildInfo(); ok {
		module = info.Main.Version
	}
	return versionFromModule(module, "/proc/self/exe")
}

// pseudoVersionPattern matches the commit time and hash in a pseudo-version of a Go module.
var pseudoVersionPattern = regexp.MustCompile(`[-.](\d{14})-([0-9a-f]{7})[0-9a-f]{5}$`)

// versionFromModule converts the version of the main module to Omen's format. Go's pseudo-versions are not
// suitable as they are. They start with v0.0.0 if the repository has no tags, and they do not
// distinguish between different uncommitted changes.
func versionFromModule(module, executable string) string {
	module, modified := strings.CutSuffix(module, "+dirty")
	commit := pseudoVersionPattern.FindStringSubmatch(module)
	switch {
	case commit != nil && modified:
		return fmt.Sprintf("%s.%s.0.g%s.%d.dirty", Development, commit[1], commit[2], fingerprint(executable))
	case commit != nil:
		return fmt.Sprintf("%s.%s.0.g%s", Development, commit[1], commit[2])
	case strings.HasPrefix(module, "v") && !modified:
		return module
	}
	return fmt.Sprintf("%s.0.0.unknown.%d.nogit", Development, fingerprint(executable))
}

// fingerprint identifies an executable by hashing its first 64 KiB. These contain Go's build ID,
// which is a hash of the whole file. It returns 0 if the file cannot be read.
func fingerprint(executable string) uint32 {
	file, err := os.Open(executable)
	if err != nil {
		return 0
	}
	defer file.Close()
	head, err := io.ReadAll(io.LimitReader(file, 64<<10))
	if err != nil {
		return 0
	}
	sum := sha256.Sum256(head)
	return binary.BigEndian.Uint32(sum[:])
}
