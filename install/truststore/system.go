// SPDX-License-Identifier: Apache-2.0

package truststore

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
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
		{folder: "/etc/ca-certificates/trust-source/anchors", command: "/usr/bin/update-ca-trust", bundle: "/etc/ca-certificates/extracted/tls-ca-bundle.pem"},
		{folder: "/etc/pki/trust/anchors", command: update, bundle: "/var/lib/ca-certificates/ca-bundle.pem"},
		{folder: local, command: update, bundle: bundle, mark: "/etc/alpine-release"},
		{folder: local, command: update, bundle: bundle, debian: true},
	}
}

// system returns the first system whose directory and command exist. If no command exists, it returns
// the first system with a directory, from which files can still be removed.
func (s Store) system() (found system, usable bool, err error) {
	for _, one := range systems() {
		matches, err := s.exist(one.folder, one.mark)
		if err != nil {
			return system{}, false, err
		}
		if !matches {
			continue
		}
		usable, err := s.exist(one.command)
		if err != nil {
			return system{}, false, err
		}
		if usable {
			return one, true, nil
		}
		if found.folder == "" {
			found = one
		}
	}
	return found, false, nil
}

func (s Store) path(name string) string { return filepath.Join("/", s.Root, name) }

// exist reports whether all named files exist. It skips empty names, and returns an error if it
// cannot tell.
func (s Store) exist(names ...string) (bool, error) {
	for _, name := range names {
		if name == "" {
			continue
		}
		_, err := os.Stat(s.path(name))
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
			return false, nil
		}
		if err != nil {
			return false, fmt.Errorf("find the system's trust store: %w", err)
		}
	}
	return true, nil
}

// javaHook is how Debian tells Java's keystore what has changed, a line for each file on its standard input.
const javaHook = "/etc/ca-certificates/update.d/jks-keystore"

// commands returns the commands that rebuild the bundles. After a removal, Debian's command leaves
// dangling symlinks unless it gets --fresh, and does not notify Java.
func (s Store) commands(on system, removed []string) ([][]string, error) {
	if !on.debian || len(removed) == 0 {
		return [][]string{{s.path(on.command)}}, nil
	}
	all := [][]string{{s.path(on.command), "--fresh"}}
	hasJava, err := s.exist(javaHook)
	if err != nil {
		return nil, err
	}
	if hasJava {
		notify := []string{"/bin/sh", "-c", `printf '%s\n' "$@" | "$0"`, s.path(javaHook)}
		for _, name := range removed {
			notify = append(notify, "-/etc/ssl/certs/"+strings.TrimSuffix(name, ".crt")+".pem")
		}
		all = append(all, notify)
	}
	return all, nil
}
