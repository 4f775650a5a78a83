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

// maxConfig bounds a configuration file, in bytes.
const maxConfig = 4 << 20

// Of returns the program that reads every file of a folder below root; false for none.
func Of(root, folder string) (Reader, bool) {
	for _, registries := range []string{"/etc/docker/certs.d", "/etc/containers/certs.d"} {
		if path.Dir(path.Clean(folder)) == registries {
			return Reader{Name: "Docker or Podman", Pair: true}, true
		}
	}
	return Reader{Name: "HAProxy"}, haproxyNames(root, folder)
}

// haproxyNames reports that HAProxy's configuration names a folder for certificates.
func haproxyNames(root, folder string) bool {
	for _, pattern := range []string{"/etc/haproxy/haproxy.cfg", "/etc/haproxy/conf.d/*.cfg"} {
		files, _ := filepath.Glob(filepath.Join(root, pattern)) //nolint:errcheck // the patterns are ours
		for _, file := range files {
			text, err := safefs.ReadFile(file, maxConfig)
			if err == nil && slices.ContainsFunc(certificatesIn(string(text)), func(named string) bool { return isSame(root, named, folder) }) {
				return true
			}
		}
	}
	return false
}

// certificatesIn lists the files and folders behind the word crt in a configuration. HAProxy looks
// for those without a whole path in crt-base.
func certificatesIn(text string) (found []string) {
	base := "/"
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "#")
		words := strings.FieldsFunc(line, func(r rune) bool { return strings.ContainsRune(" \t\r\n\"'", r) })
		for at := range len(words) - 1 {
			switch named := words[at+1]; {
			case words[at] == "crt-base":
				base = named
			case words[at] == "crt" && path.IsAbs(named):
				found = append(found, named)
			case words[at] == "crt":
				found = append(found, path.Join(base, named))
			}
		}
	}
	return found
}

// isSame reports that two paths are one folder, which need not be there yet.
func isSame(root, one, other string) bool {
	if path.Clean(one) == path.Clean(other) {
		return true
	}
	a, errA := os.Stat(filepath.Join(root, one))
	b, errB := os.Stat(filepath.Join(root, other))
	return errA == nil && errB == nil && os.SameFile(a, b)
}
