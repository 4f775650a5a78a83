// SPDX-License-Identifier: Apache-2.0

package dpkg

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// optionsWithValue are the options of dpkg that take the next argument as their value, unless they contain "=".
var optionsWithValue = []string{
	"--abort-after", "--admindir", "--debug", "--ignore-depends", "--instdir", "--log", "--path-exclude", "--path-include",
	"--post-invoke", "--pre-invoke", "--root", "--status-fd", "--status-logger", "--verify-format",
	"--force", "--no-force", "--refuse",
}

// Incoming returns the package files that the dpkg with the given process ID is about to install or unpack.
// It is meant for a hook, which has dpkg's working directory and environment. It returns nothing if dpkg
// installs into another root, or if a frontend such as apt, which has its own hook, has started dpkg.
func (s System) Incoming(pid int, getenv func(string) string) ([]string, error) {
	isFromFrontend := getenv("DPKG_FRONTEND_LOCKED") != "" && getenv("DPKG_HOOK_ACTION") == "unpack"
	isTarget, err := s.IsTarget(getenv)
	if isFromFrontend || !isTarget {
		return nil, err
	}
	commandLine, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	if err != nil {
		return nil, err
	}
	return archives(string(commandLine))
}

// IsTarget reports whether the dpkg that has started a hook works on this system, and not on another root.
func (s System) IsTarget(getenv func(string) string) (bool, error) {
	root, err := filepath.Abs(cmp.Or(getenv("DPKG_ROOT"), "/"))
	return err == nil && root == s.path(), err
}

// archives leaves out missing files, which dpkg reports itself.
func archives(commandLine string) (files []string, err error) {
	paths, isRecursive := parseCommandLine(commandLine)
	for _, path := range paths {
		info, err := os.Stat(path) //nolint:gosec // root has named this file to dpkg
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		switch {
		case err != nil:
			return nil, err
		case isRecursive:
			found, err := findArchives(path, nil)
			if err != nil {
				return nil, err
			}
			files = append(files, found...)
		case !info.IsDir():
			files = append(files, path)
		}
	}
	return files, nil
}

// parseCommandLine follows dpkg, whose options end at "--" or at the first other argument.
func parseCommandLine(commandLine string) (paths []string, isRecursive bool) {
	args := strings.Split(strings.TrimSuffix(commandLine, "\x00"), "\x00")[1:]
	for len(args) > 0 && len(args[0]) > 1 && args[0][0] == '-' {
		option := args[0]
		args = args[1:]
		if option == "--" {
			break
		}
		takesNext := slices.Contains(optionsWithValue, option)
		if option[1] != '-' { // several short options, of which only D has a value
			letters, value, hasDebug := strings.Cut(option, "D")
			isRecursive = isRecursive || strings.Contains(letters, "R")
			takesNext = hasDebug && value == ""
		}
		isRecursive = isRecursive || option == "--recursive"
		if takesNext && len(args) > 0 {
			args = args[1:]
		}
	}
	return args, isRecursive
}

// findArchives returns the .deb files at or below path. Like dpkg, it follows symlinks. parents are the
// directories above path, which a symlink must not enter again.
func findArchives(path string, parents []fs.FileInfo) (files []string, err error) {
	info, err := os.Stat(path) //nolint:gosec // root has named this file to dpkg
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if info.Mode().IsRegular() && strings.HasSuffix(path, ".deb") {
		return []string{path}, nil
	}
	isLoop := slices.ContainsFunc(parents, func(parent fs.FileInfo) bool { return os.SameFile(parent, info) })
	if !info.IsDir() || isLoop {
		return nil, nil
	}
	entries, err := os.ReadDir(path)
	if err != nil {
		return nil, err
	}
	for _, entry := range entries {
		found, err := findArchives(path+"/"+entry.Name(), append(parents, info)) // filepath.Join would drop "symlink/.."
		if err != nil {
			return nil, err
		}
		files = append(files, found...)
	}
	return files, nil
}
