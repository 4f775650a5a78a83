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

// A distroLayout describes the trust store of a family of distributions.
type distroLayout struct {
	dir        string // directory for local CAs
	command    string // command that rebuilds the bundle
	bundle     string
	markerFile string // file that distinguishes layouts with the same directory
	isDebian   bool
}

// knownLayouts returns the supported layouts, in the order of detection. Debian is last, because
// other distributions may have its directory without reading it.
func knownLayouts() []distroLayout {
	const local, update, bundle = "/usr/local/share/ca-certificates", "/usr/sbin/update-ca-certificates", "/etc/ssl/certs/ca-certificates.crt"
	return []distroLayout{
		{dir: "/etc/pki/ca-trust/source/anchors", command: "/usr/bin/update-ca-trust", bundle: "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem"},
		{dir: "/etc/ca-certificates/trust-source/anchors", command: "/usr/bin/update-ca-trust", bundle: "/etc/ca-certificates/extracted/tls-ca-bundle.pem"},
		{dir: "/etc/pki/trust/anchors", command: update, bundle: "/var/lib/ca-certificates/ca-bundle.pem"},
		{dir: local, command: update, bundle: bundle, markerFile: "/etc/alpine-release"},
		{dir: local, command: update, bundle: bundle, isDebian: true},
	}
}

// detectLayout returns the first layout whose directory and command exist. If no command exists, it
// returns the first layout whose directory exists and sets usable to false, so that files can still
// be removed.
func (s Store) detectLayout() (fallback distroLayout, usable bool, err error) {
	for _, candidate := range knownLayouts() {
		matches, err := s.allExist(candidate.dir, candidate.markerFile)
		if err != nil {
			return distroLayout{}, false, err
		}
		if !matches {
			continue
		}
		usable, err := s.allExist(candidate.command)
		if err != nil {
			return distroLayout{}, false, err
		}
		if usable {
			return candidate, true, nil
		}
		if fallback.dir == "" {
			fallback = candidate
		}
	}
	return fallback, false, nil
}

func (s Store) path(name string) string { return filepath.Join("/", s.Root, name) }

// allExist reports whether all named files exist. It skips empty names, and returns an error if a
// file cannot be checked.
func (s Store) allExist(names ...string) (bool, error) {
	for _, name := range names {
		if name == "" {
			continue
		}
		_, err := os.Stat(s.path(name))
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
			return false, nil
		}
		if err != nil {
			return false, fmt.Errorf("find the system trust store: %w", err)
		}
	}
	return true, nil
}

// javaHook is Debian's hook that updates Java's keystore. It reads one line per changed file from
// stdin.
const javaHook = "/etc/ca-certificates/update.d/jks-keystore"

// updateCommands returns the commands that rebuild the bundles. After a removal, Debian's command
// needs --fresh to delete the dangling symlinks, and does not notify Java's hook.
func (s Store) updateCommands(distro distroLayout, removed []string) ([][]string, error) {
	if !distro.isDebian || len(removed) == 0 {
		return [][]string{{s.path(distro.command)}}, nil
	}
	commands := [][]string{{s.path(distro.command), "--fresh"}}
	hasJava, err := s.allExist(javaHook)
	if err != nil {
		return nil, err
	}
	if hasJava {
		notify := []string{"/bin/sh", "-c", `printf '%s\n' "$@" | "$0"`, s.path(javaHook)}
		for _, name := range removed {
			notify = append(notify, "-/etc/ssl/certs/"+strings.TrimSuffix(name, ".crt")+".pem")
		}
		commands = append(commands, notify)
	}
	return commands, nil
}
