// SPDX-License-Identifier: Apache-2.0

package truststore

import (
	"bytes"
	"cmp"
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
	"time"

	"github.com/gofrs/flock"

	"funlab.casa/omen/install/beneath"
	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/install/remedy"
	"funlab.casa/omen/internal/plain"
)

// A Store is the trust store of a host.
type Store struct {
	Root string                                            // the host's files are below it; "" is "/"
	Run  func(ctx context.Context, command []string) error // runs a command as root, and waits for it
}

// Sizes in bytes.
const (
	maxRoot   = 16 << 10
	maxBundle = 16 << 20
)

var ourName = regexp.MustCompile(`^omen-[0-9a-f]{8}\.crt$`)

func nameOf(root *x509.Certificate) string {
	sum := sha256.Sum256(root.Raw)
	return fmt.Sprintf("omen-%x.crt", sum[:4])
}

// File returns the path that a root has in the store.
func (s Store) File(root *x509.Certificate) string {
	on, _ := s.system()
	return filepath.Join(on.folder, nameOf(root))
}

// Roots returns the roots that we have in the store.
func (s Store) Roots() (roots []*x509.Certificate, err error) {
	on, _ := s.system()
	files, err := s.files(on)
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if files[name] != nil {
			roots = append(roots, files[name])
		}
	}
	return roots, err
}

// files returns our files by name. One that does not hold the root of its name has nil.
func (s Store) files(on system) (map[string]*x509.Certificate, error) {
	if on.folder == "" {
		return nil, nil
	}
	entries, err := os.ReadDir(s.path(on.folder))
	files := map[string]*x509.Certificate{}
	for _, entry := range entries {
		if name := entry.Name(); ourName.MatchString(name) {
			text, _ := beneath.ReadFile(filepath.Join(s.path(on.folder), name), maxRoot) // one that cannot be read is written again
			files[name] = rootIn(name, text)
		}
	}
	return files, err
}

func rootIn(name string, text []byte) *x509.Certificate {
	if found, err := keypair.ParseCertificates(text); err == nil && len(found) == 1 && nameOf(found[0]) == name {
		return found[0]
	}
	return nil
}

// A Journal keeps the names of files that have changed, until the system's bundles follow them.
type Journal interface {
	Pending() []string
	Note(pending []string) error
}

// Keep leaves exactly these roots of ours in the store. It finishes what an earlier call has begun,
// and runs no command if nothing is to do.
func (s Store) Keep(ctx context.Context, roots []*x509.Certificate, journal Journal) error {
	on, usable := s.system()
	if !usable && len(roots) > 0 {
		return remedy.Errorf("install the package ca-certificates", "this system has no trust store like that of Debian, Fedora, openSUSE or Alpine")
	}
	if on.folder == "" {
		return journal.Note(nil)
	}
	lock := flock.New(s.path(on.folder), flock.SetFlag(os.O_RDONLY))
	waiting, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if _, err := lock.TryLockContext(waiting, 50*time.Millisecond); err != nil {
		return fmt.Errorf("lock %s: %w", on.folder, err)
	}
	defer func() { _ = lock.Close() }() // it was only read
	wanted := map[string]*x509.Certificate{}
	for _, root := range roots {
		wanted[nameOf(root)] = root
	}
	pending, err := s.change(on, wanted, journal)
	if err != nil || len(pending) == 0 {
		return err
	}
	if usable {
		err = s.update(ctx, on, slices.DeleteFunc(pending, func(name string) bool { return wanted[name] != nil }))
	}
	if err != nil {
		return err
	}
	return journal.Note(nil)
}

// change writes and removes files, after the journal has their names. It returns all that are pending.
func (s Store) change(on system, wanted map[string]*x509.Certificate, journal Journal) ([]string, error) {
	files, err := s.files(on)
	pending := slices.DeleteFunc(slices.Clone(journal.Pending()), func(name string) bool { return !ourName.MatchString(name) })
	for _, name := range slices.Concat(slices.Collect(maps.Keys(files)), slices.Collect(maps.Keys(wanted))) {
		if files[name] == nil || !files[name].Equal(wanted[name]) {
			pending = append(pending, name)
		}
	}
	slices.Sort(pending)
	if pending = slices.Compact(pending); err != nil || len(pending) == 0 {
		return nil, err
	}
	dir, err := beneath.Open(s.path("/"), on.folder)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	err = journal.Note(pending)
	for _, name := range pending {
		if err == nil {
			err = put(dir, name, wanted[name])
		}
	}
	return pending, cmp.Or(err, dir.Sync())
}

// put writes the file of a root, or removes it for nil.
func put(dir *beneath.Dir, name string, root *x509.Certificate) error {
	if root == nil {
		return dir.Remove(name)
	}
	return dir.Replace(beneath.File{Name: name, Mode: 0o644, UID: os.Geteuid(), GID: os.Getegid(), Content: keypair.EncodeCertificates([]*x509.Certificate{root})})
}

func (s Store) update(ctx context.Context, on system, removed []string) error {
	for _, command := range s.commands(on, removed) {
		if err := s.Run(ctx, command); err != nil {
			return fmt.Errorf("update the system's trust store: %w", err)
		}
	}
	return nil
}

// Verify checks that the bundle which programs read has a root.
func (s Store) Verify(root *x509.Certificate) error {
	on, usable := s.system()
	if !usable {
		return errors.New("this system has no trust store")
	}
	text, err := beneath.ReadFile(s.path(on.bundle), maxBundle)
	if err == nil && !bytes.Contains(bytes.Join(bytes.Fields(text), nil), base64.StdEncoding.AppendEncode(nil, root.Raw)) {
		err = fmt.Errorf("%s lacks the root %q", on.bundle, root.Subject)
	}
	if err != nil {
		return remedy.Errorf(plain.Command(on.command), "%w", err)
	}
	return nil
}
