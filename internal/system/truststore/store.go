// SPDX-License-Identifier: Apache-2.0

package truststore

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/internal/util/x509util"
)

// A Store is the trust store of a host.
type Store struct {
	Root string                                            // root directory of the host's files; "" means "/"
	Run  func(ctx context.Context, command []string) error // runs a command as root, and waits for it
}

// Size limits for a root's file and for the system bundle, in bytes.
const (
	maxRootSize   = 16 << 10
	maxBundleSize = 16 << 20
)

var managedNamePattern = regexp.MustCompile(`^omen-[0-9a-f]{8}\.crt$`)

// tempNamePattern matches the temporary file that [safefs.Dir.Replace] renames into place. If the
// process is killed before the rename, distributions that read every file in the directory also
// trust the root in the temporary file.
var tempNamePattern = regexp.MustCompile(`^\.(omen-[0-9a-f]{8}\.crt)\.new-[0-9]+$`)

func fileName(root *x509.Certificate) string {
	sum := sha256.Sum256(root.Raw)
	return fmt.Sprintf("omen-%x.crt", sum[:4])
}

// File returns the path at which a root is stored.
func (s Store) File(root *x509.Certificate) string {
	distro, _, _ := s.detectLayout() //nolint:errcheck // Roots and Sync report the error
	return filepath.Join(distro.dir, fileName(root))
}

// Roots returns the managed roots in the store. After an error, the list may be incomplete.
func (s Store) Roots() (roots []*x509.Certificate, err error) {
	distro, _, err := s.detectLayout()
	if err != nil {
		return nil, err
	}
	files, err := s.list(distro)
	if err != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(files.roots)) {
		if root := files.roots[name]; root != nil {
			roots = append(roots, root)
		}
	}
	return roots, files.readErr
}

// A rootListing describes the managed files in the directory for local CAs.
type rootListing struct {
	// roots is keyed by file name. A value is nil if the file is unreadable or does not contain the
	// root that its name refers to.
	roots map[string]*x509.Certificate
	// tempFiles maps each file left by an interrupted write to its final name.
	tempFiles map[string]string
	// readErr joins the errors of the unreadable files in roots.
	readErr error
}

func (s Store) list(distro distroLayout) (rootListing, error) {
	files := rootListing{roots: map[string]*x509.Certificate{}, tempFiles: map[string]string{}}
	if distro.dir == "" {
		return files, nil
	}
	entries, err := os.ReadDir(s.path(distro.dir))
	if err != nil {
		return files, err
	}
	for _, entry := range entries {
		name := entry.Name()
		if match := tempNamePattern.FindStringSubmatch(name); match != nil {
			files.tempFiles[name] = match[1]
		}
		if !managedNamePattern.MatchString(name) {
			continue
		}
		data, err := safefs.ReadFile(filepath.Join(s.path(distro.dir), name), maxRootSize)
		if safefs.Unreadable(err) {
			files.readErr = errors.Join(files.readErr, err)
		}
		files.roots[name] = parseRootFile(name, data)
	}
	return files, nil
}

func parseRootFile(name string, data []byte) *x509.Certificate {
	if certs, err := keypair.ParseCertificates(data); err == nil && len(certs) == 1 && fileName(certs[0]) == name {
		return certs[0]
	}
	return nil
}

// A Journal records which files Sync has changed, until the system's CA bundles have been rebuilt.
// Note replaces the stored list of file names, and Pending returns it.
type Journal interface {
	Pending() []string
	Note(pending []string) error
}

// Sync makes roots the only managed roots in the store, and completes any interrupted earlier call.
// If nothing has to change, it takes no lock and runs no command. Otherwise it waits up to a minute
// for other callers on the host.
func (s Store) Sync(ctx context.Context, roots []*x509.Certificate, journal Journal) error {
	distro, usable, err := s.detectLayout()
	if err != nil {
		return err
	}
	if !usable && len(roots) > 0 {
		return errhint.Errorf("install the package ca-certificates", "this system has no supported trust store (those of Debian, Fedora, Arch, openSUSE and Alpine are supported)")
	}
	if distro.dir == "" {
		return journal.Note(nil)
	}
	wanted := map[string]*x509.Certificate{}
	for _, root := range roots {
		wanted[fileName(root)] = root
	}
	planned, err := s.plan(distro, wanted, journal)
	if err != nil || len(planned.pending) == 0 {
		return err
	}

	unlock, err := s.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	planned, err = s.plan(distro, wanted, journal) // plan again, because the store may have changed before the lock was taken
	if err != nil || len(planned.pending) == 0 {
		return err
	}
	if err := journal.Note(planned.pending); err != nil {
		return err
	}
	if err := s.writeFiles(distro, planned); err != nil {
		return err
	}
	if usable {
		if err := s.update(ctx, distro, planned.filesToRemove()); err != nil {
			return err
		}
	}
	return journal.Note(nil)
}

// A change lists the files that Sync must write or remove.
type change struct {
	wantedRoots map[string]*x509.Certificate // keyed by file name
	pending     []string                     // files to write or remove, sorted
	tempFiles   []string                     // files left by an interrupted write
}

// filesToRemove returns the pending files that must be removed.
func (c change) filesToRemove() []string {
	return slices.DeleteFunc(slices.Clone(c.pending), func(name string) bool { return c.wantedRoots[name] != nil })
}

// plan compares the store with the wanted roots, and returns the files to write or remove. That
// includes managed files that are unreadable or damaged.
//
// plan must read the directory before the journal, because Sync writes them in the opposite order.
// Even without the lock, it then notices a file that another process has changed but not yet added
// to the bundles.
func (s Store) plan(distro distroLayout, wanted map[string]*x509.Certificate, journal Journal) (change, error) {
	files, err := s.list(distro)
	if err != nil {
		return change{}, err
	}
	pending := slices.DeleteFunc(slices.Clone(journal.Pending()), func(name string) bool { return !managedNamePattern.MatchString(name) })
	pending = slices.AppendSeq(pending, maps.Values(files.tempFiles))
	for _, name := range slices.Concat(slices.Collect(maps.Keys(files.roots)), slices.Collect(maps.Keys(wanted))) {
		if files.roots[name] == nil || !files.roots[name].Equal(wanted[name]) {
			pending = append(pending, name)
		}
	}
	slices.Sort(pending)
	return change{wantedRoots: wanted, pending: slices.Compact(pending), tempFiles: slices.Sorted(maps.Keys(files.tempFiles))}, nil
}

// writeFiles durably applies a change to the directory for local CAs.
func (s Store) writeFiles(distro distroLayout, c change) error {
	dir, err := safefs.Open(s.path("/"), distro.dir)
	if err != nil {
		return err
	}
	defer dir.Close()
	for _, name := range c.tempFiles {
		if err := dir.Remove(name); err != nil {
			return err
		}
	}
	for _, name := range c.pending {
		if err := writeOrRemove(dir, name, c.wantedRoots[name]); err != nil {
			return err
		}
	}
	return dir.Sync()
}

// writeOrRemove writes root to the named file, or removes the file if root is nil.
func writeOrRemove(dir *safefs.Dir, name string, root *x509.Certificate) error {
	if root == nil {
		return dir.Remove(name)
	}
	return dir.Replace(safefs.File{Name: name, Mode: 0o644, UID: os.Geteuid(), GID: os.Getegid(), Content: x509util.EncodeCertificates([]*x509.Certificate{root})})
}

func (s Store) update(ctx context.Context, distro distroLayout, removed []string) error {
	commands, err := s.updateCommands(distro, removed)
	if err != nil {
		return err
	}
	for _, command := range commands {
		if err := s.Run(ctx, command); err != nil {
			return fmt.Errorf("update the system trust store: %w", err)
		}
	}
	return nil
}

// Verify checks that the system bundle, which programs actually read, contains root.
func (s Store) Verify(root *x509.Certificate) error {
	distro, usable, err := s.detectLayout()
	if err != nil {
		return err
	}
	if !usable {
		return errors.New("this system has no trust store")
	}
	data, err := safefs.ReadFile(s.path(distro.bundle), maxBundleSize)
	if err == nil && !bytes.Contains(bytes.Join(bytes.Fields(data), nil), base64.StdEncoding.AppendEncode(nil, root.Raw)) {
		err = fmt.Errorf("%s lacks the root %q", distro.bundle, root.Subject)
	}
	if err != nil {
		return errhint.Errorf(termsafe.Command(distro.command), "%w", err)
	}
	return nil
}
