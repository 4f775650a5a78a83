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

	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/install/record"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

// A Store is the trust store of a host.
type Store struct {
	Root string                                            // the host's files are below it; "" is "/"
	Run  func(ctx context.Context, command []string) error // runs a command as root, and waits for it
}

// Sizes in bytes.
const (
	maxRootSize   = 16 << 10
	maxBundleSize = 16 << 20
)

var managedName = regexp.MustCompile(`^omen-[0-9a-f]{8}\.crt$`)

// temporaryName matches the file that [safefs.Dir.Replace] writes before it renames it. If the
// process is killed in between, distributions that read every file of the directory trust the root
// in that file too.
var temporaryName = regexp.MustCompile(`^\.(omen-[0-9a-f]{8}\.crt)\.new-[0-9]+$`)

func fileName(root *x509.Certificate) string {
	sum := sha256.Sum256(root.Raw)
	return fmt.Sprintf("omen-%x.crt", sum[:4])
}

// File returns the path that a root has in the store.
func (s Store) File(root *x509.Certificate) string {
	distro, _, _ := s.detectLayout() //nolint:errcheck // Roots and Keep report it
	return filepath.Join(distro.dir, fileName(root))
}

// Roots returns the agent's roots in the store. After an error the list may be incomplete.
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

// A listing describes the agent's files in the directory for local CAs.
type listing struct {
	roots     map[string]*x509.Certificate // by file name; nil if a file is unreadable or holds something else
	temporary map[string]string            // files left by an interrupted write, and their final names
	readErr   error                        // why files in roots are unreadable
}

func (s Store) list(distro layout) (listing, error) {
	files := listing{roots: map[string]*x509.Certificate{}, temporary: map[string]string{}}
	if distro.dir == "" {
		return files, nil
	}
	entries, err := os.ReadDir(s.path(distro.dir))
	if err != nil {
		return files, err
	}
	for _, entry := range entries {
		name := entry.Name()
		if match := temporaryName.FindStringSubmatch(name); match != nil {
			files.temporary[name] = match[1]
		}
		if !managedName.MatchString(name) {
			continue
		}
		data, err := safefs.ReadFile(filepath.Join(s.path(distro.dir), name), maxRootSize)
		if record.Unreadable(err) {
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

// A Journal keeps the names of files that have changed, until the system's bundles follow them.
type Journal interface {
	Pending() []string
	Note(pending []string) error
}

// Keep leaves exactly these roots of the agent in the store, and finishes what an earlier call has
// begun. If nothing has to change, it takes no lock and runs no command. Otherwise it waits up to a
// minute for other callers on the host.
func (s Store) Keep(ctx context.Context, roots []*x509.Certificate, journal Journal) error {
	distro, usable, err := s.detectLayout()
	if err != nil {
		return err
	}
	if !usable && len(roots) > 0 {
		return errhint.Errorf("install the package ca-certificates", "this system has no trust store like that of Debian, Fedora, Arch, openSUSE or Alpine")
	}
	if distro.dir == "" {
		return journal.Note(nil)
	}
	wanted := map[string]*x509.Certificate{}
	for _, root := range roots {
		wanted[fileName(root)] = root
	}
	todo, err := s.plan(distro, wanted, journal)
	if err != nil || len(todo.pending) == 0 {
		return err
	}

	unlock, err := s.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	todo, err = s.plan(distro, wanted, journal) // another process may have changed the store meanwhile
	if err != nil || len(todo.pending) == 0 {
		return err
	}
	if err := journal.Note(todo.pending); err != nil {
		return err
	}
	if err := s.writeFiles(distro, todo); err != nil {
		return err
	}
	if usable {
		if err := s.update(ctx, distro, todo.removed()); err != nil {
			return err
		}
	}
	return journal.Note(nil)
}

// A change lists the files that Keep must write or remove.
type change struct {
	wanted    map[string]*x509.Certificate // by file name
	pending   []string                     // files to write or remove, sorted
	temporary []string                     // files left by an interrupted write
}

// removed returns the pending files that are not wanted.
func (c change) removed() []string {
	return slices.DeleteFunc(slices.Clone(c.pending), func(name string) bool { return c.wanted[name] != nil })
}

// plan compares the store with the wanted roots. An unreadable file of the agent is written again or
// removed, like a damaged one.
//
// plan reads the journal after the directory. Keep writes them in the opposite order, so even without
// the lock plan sees the journal of any file that another process has changed and not yet bundled.
func (s Store) plan(distro layout, wanted map[string]*x509.Certificate, journal Journal) (change, error) {
	files, err := s.list(distro)
	if err != nil {
		return change{}, err
	}
	pending := slices.DeleteFunc(slices.Clone(journal.Pending()), func(name string) bool { return !managedName.MatchString(name) })
	pending = slices.AppendSeq(pending, maps.Values(files.temporary))
	for _, name := range slices.Concat(slices.Collect(maps.Keys(files.roots)), slices.Collect(maps.Keys(wanted))) {
		if files.roots[name] == nil || !files.roots[name].Equal(wanted[name]) {
			pending = append(pending, name)
		}
	}
	slices.Sort(pending)
	return change{wanted: wanted, pending: slices.Compact(pending), temporary: slices.Sorted(maps.Keys(files.temporary))}, nil
}

// writeFiles applies a change to the directory for local CAs, durably.
func (s Store) writeFiles(distro layout, c change) error {
	dir, err := safefs.Open(s.path("/"), distro.dir)
	if err != nil {
		return err
	}
	defer dir.Close()
	for _, name := range c.temporary {
		if err := dir.Remove(name); err != nil {
			return err
		}
	}
	for _, name := range c.pending {
		if err := writeOrRemove(dir, name, c.wanted[name]); err != nil {
			return err
		}
	}
	return dir.Sync()
}

// writeOrRemove writes the file of a root, or removes it for nil.
func writeOrRemove(dir *safefs.Dir, name string, root *x509.Certificate) error {
	if root == nil {
		return dir.Remove(name)
	}
	return dir.Replace(safefs.File{Name: name, Mode: 0o644, UID: os.Geteuid(), GID: os.Getegid(), Content: keypair.EncodeCertificates([]*x509.Certificate{root})})
}

func (s Store) update(ctx context.Context, distro layout, removed []string) error {
	commands, err := s.updateCommands(distro, removed)
	if err != nil {
		return err
	}
	for _, command := range commands {
		if err := s.Run(ctx, command); err != nil {
			return fmt.Errorf("update the system's trust store: %w", err)
		}
	}
	return nil
}

// Verify checks that the bundle which programs read has a root.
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
