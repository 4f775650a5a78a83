// SPDX-License-Identifier: Apache-2.0

package generation

import (
	"bytes"
	"errors"
	"io/fs"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/util/safefs"
)

// WriteTime returns when the named certificate was first written to the store. Carrying a
// certificate over to a later generation does not change this time. If the certificate is already
// in the oldest stored generation, the time is unknown, and WriteTime returns the certificate's
// NotBefore.
func (s Store) WriteTime(number int, name string) (time.Time, error) {
	numbers, err := s.Numbers()
	current, currentErr := s.readCertificate(number, name)
	if err := errors.Join(err, currentErr); err != nil {
		return time.Time{}, err
	}
	first := number
	for _, older := range slices.Backward(numbers) {
		if older >= number {
			continue
		}
		olderCert, err := s.readCertificate(older, name)
		if errors.Is(err, fs.ErrNotExist) || (err == nil && !bytes.Equal(olderCert, current)) {
			return s.modTime(NameOf(first) + "/" + name + ".crt")
		}
		if err != nil {
			return time.Time{}, err
		}
		first = older
	}
	chain, err := keypair.ParseCertificates(current)
	if err != nil || len(chain) == 0 {
		return time.Time{}, errors.Join(fs.ErrInvalid, err)
	}
	return chain[0].NotBefore, nil
}

func (s Store) readCertificate(number int, name string) ([]byte, error) {
	dir, err := s.Dir.OpenSubdir(NameOf(number))
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	f, err := dir.Read(name+".crt", keypair.MaxFile)
	return f.Content, err
}

// SwitchTime returns when the current generation became current, through an installation or a
// rollback.
func (s Store) SwitchTime() (time.Time, error) { return s.modTime(CurrentName) }

func (s Store) modTime(name string) (time.Time, error) {
	var stat unix.Stat_t
	if err := unix.Fstatat(s.Dir.FD(), name, &stat, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return time.Time{}, &fs.PathError{Op: "stat", Path: s.Dir.Path() + "/" + name, Err: err}
	}
	return time.Unix(stat.Mtim.Unix()), nil
}

// Refuse deletes the keys of a generation and renames it to refused-NNNNNN, so that its
// certificates can be inspected but never become current again. It removes the previously refused
// generation.
func (s Store) Refuse(number int) error {
	dir, err := s.Dir.OpenSubdir(NameOf(number))
	if err != nil {
		return err
	}
	defer dir.Close()
	diskErr := removeKeys(dir)
	tmpfsErr := s.removePlaintextKeys(number)
	if err := errors.Join(diskErr, tmpfsErr); err != nil {
		return err
	}
	if err := s.Dir.Rename(NameOf(number), refusedPrefix.name(number)); err != nil {
		return err
	}
	if err := s.Dir.Sync(); err != nil {
		return err
	}
	return s.PruneRefused()
}

// RemoveRefused removes all refused generations.
func (s Store) RemoveRefused() error { return refusedPrefix.prune(s.Dir) }

// removeKeys removes everything from a directory except certificates and the manifest. It also
// removes unreadable files, because they may be keys. It continues after a failure.
func removeKeys(dir *safefs.Dir) error {
	names, err := dir.Names()
	errs := []error{err}
	for _, name := range names {
		f, _ := dir.Read(name, keypair.MaxFile) //nolint:errcheck // an unreadable file is removed below
		certs, parseErr := keypair.ParseCertificates(f.Content)
		isCertificate := parseErr == nil && len(certs) > 0
		if !isCertificate && name != ManifestName {
			errs = append(errs, dir.Remove(name))
		}
	}
	errs = append(errs, dir.Sync())
	return errors.Join(errs...)
}
