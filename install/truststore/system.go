// SPDX-License-Identifier: Apache-2.0

package truststore

import (
	"os"
	"path/filepath"
	"strings"
)

// A system is how a family of distributions keeps its trust store.
type system struct {
	folder  string // of local CAs
	command string // makes the bundle
	bundle  string
	mark    string // a file that only this system has, if another one has the same folder
	debian  bool
}

// systems lists Debian last: others may have its folder, and not read it.
func systems() []system {
	const local, update, bundle = "/usr/local/share/ca-certificates", "/usr/sbin/update-ca-certificates", "/etc/ssl/certs/ca-certificates.crt"
	return []system{
		{folder: "/etc/pki/ca-trust/source/anchors", command: "/usr/bin/update-ca-trust", bundle: "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem"},
		{folder: "/etc/pki/trust/anchors", command: update, bundle: "/var/lib/ca-certificates/ca-bundle.pem"},
		{folder: local, command: update, bundle: bundle, mark: "/etc/alpine-release"},
		{folder: local, command: update, bundle: bundle, debian: true},
	}
}

// system returns the first system whose folder and command are there. Without any command it is the
// first with a folder, from which files can still be removed.
func (s Store) system() (found system, usable bool) {
	for _, one := range systems() {
		switch {
		case !s.has(one.folder) || one.mark != "" && !s.has(one.mark):
		case s.has(one.command):
			return one, true
		case found.folder == "":
			found = one
		}
	}
	return found, false
}

func (s Store) path(name string) string { return filepath.Join("/", s.Root, name) }

func (s Store) has(name string) bool {
	_, err := os.Stat(s.path(name))
	return err == nil
}

// javaHook is how Debian tells Java's keystore what has changed, a line for each file on its standard input.
const javaHook = "/etc/ca-certificates/update.d/jks-keystore"

// commands returns what makes a change count. After a removal, Debian leaves dead links without
// --fresh, and does not tell Java.
func (s Store) commands(on system, removed []string) [][]string {
	if !on.debian || len(removed) == 0 {
		return [][]string{{s.path(on.command)}}
	}
	all := [][]string{{s.path(on.command), "--fresh"}}
	if s.has(javaHook) {
		tell := []string{"/bin/sh", "-c", `printf '%s\n' "$@" | "$0"`, s.path(javaHook)}
		for _, name := range removed {
			tell = append(tell, "-/etc/ssl/certs/"+strings.TrimSuffix(name, ".crt")+".pem")
		}
		all = append(all, tell)
	}
	return all
}
