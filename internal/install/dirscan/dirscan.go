// SPDX-License-Identifier: Apache-2.0

// Package dirscan detects programs that load every file in a directory, rather than only the files
// named in their configuration. Such a program fails if the directory contains a file that it
// cannot use. Start with [FindReader].
//
// The package recognizes HAProxy by "bind … crt DIR" in its configuration, and the registry
// directories of Docker and Podman by their paths. It changes nothing, and does not validate any
// file.
package dirscan

import (
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/safefs"
)

// A Reader is a program that loads every file in a directory.
type Reader struct {
	Name string
	// Pair is true if the program expects separate NAME.cert and NAME.key files, and false if it
	// expects a combined file.
	Pair bool
}

// maxConfigSize is the maximum size of a configuration file, in bytes.
const maxConfigSize = 4 << 20

// FindReader returns the program that loads every file in dir, which is relative to root. It
// returns false if it knows of no such program.
func FindReader(root, dir string) (Reader, bool) {
	for _, certsDir := range []string{"/etc/docker/certs.d", "/etc/containers/certs.d"} {
		if path.Dir(path.Clean(dir)) == certsDir {
			return Reader{Name: "Docker or Podman", Pair: true}, true
		}
	}
	return Reader{Name: "HAProxy"}, haproxyReadsDir(root, dir)
}

// haproxyReadsDir reports whether HAProxy's configuration names dir as a source of certificates.
func haproxyReadsDir(root, dir string) bool {
	for _, pattern := range []string{"/etc/haproxy/haproxy.cfg", "/etc/haproxy/conf.d/*.cfg"} {
		files, _ := filepath.Glob(filepath.Join(root, pattern)) //nolint:errcheck // the patterns are valid constants
		for _, file := range files {
			text, err := safefs.ReadFile(file, maxConfigSize)
			if err == nil && slices.ContainsFunc(haproxyCertPaths(string(text)), func(certPath string) bool { return isSamePath(root, certPath, dir) }) {
				return true
			}
		}
	}
	return false
}

// haproxyCertPaths returns the arguments of the crt keyword in an HAProxy configuration. Like
// HAProxy, it resolves relative paths against crt-base.
func haproxyCertPaths(text string) (paths []string) {
	base := "/"
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "#")
		fields := strings.FieldsFunc(line, func(r rune) bool { return strings.ContainsRune(" \t\r\n\"'", r) })
		for i := range len(fields) - 1 {
			arg := fields[i+1]
			switch {
			case fields[i] == "crt-base":
				base = arg
			case fields[i] == "crt" && path.IsAbs(arg):
				paths = append(paths, arg)
			case fields[i] == "crt":
				paths = append(paths, path.Join(base, arg))
			}
		}
	}
	return paths
}

// isSamePath reports whether two paths refer to the same directory, which does not have to exist
// yet.
func isSamePath(root, pathA, pathB string) bool {
	if path.Clean(pathA) == path.Clean(pathB) {
		return true
	}
	a, errA := os.Stat(filepath.Join(root, pathA))
	b, errB := os.Stat(filepath.Join(root, pathB))
	return errA == nil && errB == nil && os.SameFile(a, b)
}
