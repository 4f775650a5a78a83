// SPDX-License-Identifier: Apache-2.0

package config

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// The directories next to agent.toml that hold the host's custom profile files.
const (
	ProfilesDir = "profiles"
	ProgramsDir = "programs" // the released name, which counts only for a profile that ProfilesDir lacks
)

// ProfileFile returns the path of a custom profile's file, or the path at which to create it.
func ProfileFile(configPath, name string) string {
	preferred := filepath.Join(filepath.Dir(configPath), ProfilesDir, name+".toml")
	released := filepath.Join(filepath.Dir(configPath), ProgramsDir, name+".toml")
	if isAbsent(preferred) && !isAbsent(released) {
		return released
	}
	return preferred
}

// isAbsent returns false for a path that cannot be examined, so that reading it reports the error.
func isAbsent(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, fs.ErrNotExist)
}

// ProfileFiles returns the paths of all custom profile files next to configPath.
func ProfileFiles(configPath string) []string {
	var files []string
	for _, dir := range []string{ProfilesDir, ProgramsDir} {
		matches, _ := filepath.Glob(filepath.Join(filepath.Dir(configPath), dir, "*.toml")) // Glob fails only for a malformed pattern
		files = append(files, matches...)
	}
	return files
}
