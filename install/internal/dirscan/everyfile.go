// SPDX-License-Identifier: Apache-2.0

// Package dirscan finds out whether a program reads every file of a folder, and not only those
// that its configuration names. Such a program ends at a file that it cannot use.
//
// It looks for HAProxy (bind … crt DIR), and for the registries' folders of Docker and Podman, which
// are known by their place. The package changes nothing, and judges no file.
package dirscan

import (
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/safefs"
)

// A Reader is a program that reads every file of a folder.
type Reader struct {
	Name string
	Pair bool // it wants certificate and key in two files, NAME.cert and NAME.key; else in one
}

// maxConfigSize bounds a configuration file, in bytes.
const maxConfigSize = 4 << 20

// Of returns the program that reads every file of a folder below root; false for none.
func Of(root, dir string) (Reader, bool) {
	for _, certsDir := range []string{"/etc/docker/certs.d", "/etc/containers/certs.d"} {
		if path.Dir(path.Clean(dir)) == certsDir {
			return Reader{Name: "Docker or Podman", Pair: true}, true
		}
	}
	return Reader{Name: "HAProxy"}, haproxyReadsDir(root, dir)
}

// haproxyReadsDir reports that HAProxy's configuration names a folder for certificates.
func haproxyReadsDir(root, dir string) bool {
	for _, pattern := range []string{"/etc/haproxy/haproxy.cfg", "/etc/haproxy/conf.d/*.cfg"} {
		files, _ := filepath.Glob(filepath.Join(root, pattern)) //nolint:errcheck // the patterns are ours
		for _, file := range files {
			text, err := safefs.ReadFile(file, maxConfigSize)
			if err == nil && slices.ContainsFunc(haproxyCertPaths(string(text)), func(certPath string) bool { return isSamePath(root, certPath, dir) }) {
				return true
			}
		}
	}
	return false
}

// haproxyCertPaths lists the files and folders behind the word crt in a configuration. HAProxy looks
// for those without a whole path in crt-base.
func haproxyCertPaths(text string) (paths []string) {
	base := "/"
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "#")
		fields := strings.FieldsFunc(line, func(r rune) bool { return strings.ContainsRune(" \t\r\n\"'", r) })
		for i := range len(fields) - 1 {
			switch arg := fields[i+1]; {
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

// isSamePath reports that two paths are one folder, which need not be there yet.
func isSamePath(root, pathA, pathB string) bool {
	if path.Clean(pathA) == path.Clean(pathB) {
		return true
	}
	a, errA := os.Stat(filepath.Join(root, pathA))
	b, errB := os.Stat(filepath.Join(root, pathB))
	return errA == nil && errB == nil && os.SameFile(a, b)
}
