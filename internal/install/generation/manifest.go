// SPDX-License-Identifier: Apache-2.0

package generation

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"syscall"

	"funlab.casa/omen/internal/install/fileset"
	"funlab.casa/omen/internal/install/livedir"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/util/safefs"
)

const (
	// ManifestName is the name of the manifest in each generation. The manifest is written last, so
	// a generation without a manifest is incomplete.
	//
	// It is also removed first, because [safefs.Dir.RemoveFlatDir] deletes in sorted order and the
	// leading dot sorts before letters and digits. Crash recovery depends on that order. Only an
	// adopted Keylime file with an unusual name, such as ".a" or "-a", can be removed earlier.
	ManifestName    = ".omen-manifest"
	manifestVersion = 1
)

// Manifest describes the content of a generation at the time it was written.
type Manifest struct {
	Version int            `json:"version"`
	Files   []Entry        `json:"files"`
	Told    []DropInRecord `json:"told,omitempty"` // Keylime drop-ins installed with this generation
}

// Entry describes one file of a generation. A sealed key is a symlink and has no hash. Its
// plaintext is validated against the certificate instead.
type Entry struct {
	Name   string `json:"name"`
	Mode   uint32 `json:"mode"`
	UID    int    `json:"uid"`
	GID    int    `json:"gid"`
	SHA256 string `json:"sha256,omitempty"`
	Sealed bool   `json:"sealed,omitempty"`
}

// Check returns an error if the manifest has an unknown version or values that omen-agent never
// writes.
func (m *Manifest) Check() error {
	if m.Version != manifestVersion || len(m.Files) > record.MaxFiles || len(m.Told) > record.MaxEntries {
		return errors.New("manifest has an unsupported version or is too long")
	}
	for _, e := range m.Files {
		if !record.IsFileName(e.Name) || e.Mode > 0o7777 || e.UID < 0 || e.GID < 0 || e.Sealed != (e.SHA256 == "") {
			return fmt.Errorf("manifest has an invalid file %q", e.Name)
		}
	}
	for _, t := range m.Told {
		if !record.IsName(t.Profile) || len(t.Settings) > record.MaxEntries || len(t.Groups) > record.MaxFiles || t.UID < 0 || t.GID < 0 {
			return fmt.Errorf("record has invalid settings for %q", t.Profile)
		}
	}
	return nil
}

func newManifest(files []safefs.File, dropIns []keylime.DropIn) *Manifest {
	m := &Manifest{Version: manifestVersion}
	for _, d := range dropIns {
		m.Told = append(m.Told, DropInRecord{Profile: d.Profile.Name, Mode: d.Mode, Settings: d.Settings, UID: d.UID, GID: d.GID, Groups: d.Groups})
	}
	for _, f := range files {
		e := Entry{Name: f.Name, Mode: f.Mode, UID: f.UID, GID: f.GID, Sealed: fileset.IsSealed(files, f.Name)}
		if !e.Sealed {
			e.SHA256 = sha256Hex(f.Content)
		}
		m.Files = append(m.Files, e)
	}
	return m
}

func sha256Hex(content []byte) string { return fmt.Sprintf("%x", sha256.Sum256(content)) }

// Entry returns the entry for the named file. It returns nil if there is no such entry or m is nil.
func (m *Manifest) Entry(name string) *Entry {
	if m == nil {
		return nil
	}
	i := slices.IndexFunc(m.Files, func(e Entry) bool { return e.Name == name })
	if i < 0 {
		return nil
	}
	return &m.Files[i]
}

// DropInRecord records a Keylime drop-in that was installed with a generation, in enough detail to
// write the drop-in again.
type DropInRecord struct {
	Profile  string            `json:"profile"`
	Mode     keylime.Mode      `json:"mode,omitempty"`
	Settings []keylime.Setting `json:"settings"`
	UID      int               `json:"uid"`
	GID      int               `json:"gid"`
	Groups   []int             `json:"groups,omitempty"`
}

// DropIn reconstructs the recorded drop-in. It returns false if the profile is unknown.
func (r DropInRecord) DropIn() (keylime.DropIn, bool) {
	profile, ok := keylime.Find(r.Profile)
	return keylime.DropIn{Profile: profile, Mode: r.Mode, Settings: r.Settings, UID: r.UID, GID: r.GID, Groups: r.Groups}, ok
}

// DamageKind describes how a file differs from its manifest entry.
type DamageKind string

// The kinds of damage.
const (
	Changed          DamageKind = "changed"
	Missing          DamageKind = "missing"
	Added            DamageKind = "added"
	OwnershipChanged DamageKind = "mode or owner changed"
	KeyMismatch      DamageKind = "plain key does not belong to the certificate"
)

// Damage describes a file that has changed since it was installed.
type Damage struct {
	File        string     `json:"file"`
	Certificate string     `json:"certificate,omitempty"` // certificate that the file belongs to
	Harm        DamageKind `json:"harm"`
	Mended      bool       `json:"mended,omitempty"`
}

// String describes the damage in one line.
func (d Damage) String() string {
	if d.Mended {
		return d.File + ": " + string(d.Harm) + ", repaired"
	}
	return d.File + ": " + string(d.Harm)
}

// Lost reports whether the file is missing or its content has changed, which cannot be repaired.
func (d Damage) Lost() bool { return d.Harm == Changed || d.Harm == Missing }

// Invalidates reports whether the damage prevents the named certificate from being carried over to
// a new generation. That is the case if the lost file is the manifest, a CA bundle, or one of the
// certificate's own files.
func (d Damage) Invalidates(certificate string) bool {
	return d.Lost() && (d.Certificate == certificate || keylime.IsBundle(d.File) || d.File == ManifestName)
}

// CertificateOf returns the name of the certificate that a file belongs to, or "" if it belongs to
// no certificate. Every certificate set except Keylime's has a single certificate, which is named
// after the set.
func CertificateOf(set, name string) string {
	if set != keylime.SetName && !keylime.IsBundle(name) && name != ManifestName {
		return set
	}
	base, suffix, _ := strings.Cut(name, ".")
	if !fileset.IsName(base) || suffix == "" || keylime.IsBundle(name) {
		return ""
	}
	return base
}

// Inspect compares a generation with its manifest. The returned manifest is nil if the manifest
// itself is missing or corrupt.
func (s Store) Inspect(number int) (*Manifest, []Damage, error) {
	dir, err := s.Dir.OpenSubdir(NameOf(number))
	if err != nil {
		return nil, nil, err
	}
	defer dir.Close()
	m := &Manifest{}
	err = record.Read(dir, ManifestName, m)
	switch {
	case safefs.Unreadable(err):
		return nil, nil, err
	case errors.Is(err, fs.ErrNotExist):
		return nil, []Damage{{File: ManifestName, Harm: Missing}}, nil
	case err != nil:
		return nil, []Damage{{File: ManifestName, Harm: Changed}}, nil
	}
	names, err := dir.Names()
	if err != nil {
		return nil, nil, err
	}
	var damage []Damage
	for _, e := range m.Files {
		kind, err := s.inspectFile(dir, number, e)
		if err != nil {
			return nil, nil, err
		}
		if kind != "" {
			damage = append(damage, Damage{File: e.Name, Certificate: CertificateOf(s.set, e.Name), Harm: kind})
		}
	}
	for _, name := range names {
		if name != ManifestName && m.Entry(name) == nil {
			damage = append(damage, Damage{File: name, Certificate: CertificateOf(s.set, name), Harm: Added})
		}
	}
	return m, damage, nil
}

// inspectFile compares a file with its manifest entry. It returns "" if the file is intact.
func (s Store) inspectFile(dir *safefs.Dir, number int, e Entry) (DamageKind, error) {
	if e.Sealed {
		return s.inspectSealedKey(dir, number, e)
	}
	f, err := dir.Read(e.Name, keypair.MaxFile)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return Missing, nil
	case isUnusableFile(err):
		return Changed, nil
	case err != nil:
		return "", err
	case sha256Hex(f.Content) != e.SHA256:
		return Changed, nil
	}
	return e.comparePermissions(f), nil
}

func (e Entry) comparePermissions(f safefs.File) DamageKind {
	if f.Mode != e.Mode || f.UID != e.UID || f.GID != e.GID {
		return OwnershipChanged
	}
	return ""
}

// inspectSealedKey checks the symlink of a sealed key and, if the key is unsealed, its plaintext.
func (s Store) inspectSealedKey(dir *safefs.Dir, number int, e Entry) (DamageKind, error) {
	target, err := dir.ReadLink(e.Name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return Missing, nil
	case errors.Is(err, syscall.EINVAL) || (err == nil && target != s.PlainPath(number, e.Name)):
		return Changed, nil
	case err != nil:
		return "", err
	}
	files, err := s.Read(number)
	key, _ := fileset.Find(files, e.Name)
	if err != nil || len(key.Content) == 0 {
		return "", err
	}
	name := strings.TrimSuffix(e.Name, ".key")
	matches := true // stays true if the certificate is missing, which is reported separately
	if certificate, isDerived := fileset.DerivedFrom(files, e.Name); isDerived {
		matches = fileset.DerivedKeyFilesMatch(s.root, files, certificate)
	} else if _, ok := fileset.Find(files, name+".crt"); ok {
		matches = fileset.KeyMatches(files, name)
	}
	if !matches {
		return KeyMismatch, nil
	}
	if key.Mode != e.Mode {
		var acl livedir.ACL
		acl, _, err = s.fileACL(s.PlainPath(number, key.Name))
		key.Mode = acl.BaseMode(key.Mode)
	}
	return e.comparePermissions(key), err
}

// Repair restores the modes and owners of a generation's files. It returns all damage that it
// found, with Mended set where the damage was repaired.
func (s Store) Repair(number int) ([]Damage, error) {
	m, damage, err := s.Inspect(number)
	if err != nil || m == nil {
		return damage, err
	}
	dir, err := s.Dir.OpenSubdir(NameOf(number))
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	for i := range damage {
		if damage[i].Harm != OwnershipChanged {
			continue
		}
		if e := m.Entry(damage[i].File); e.Sealed {
			err = s.withRunDir(number, func(runDir *safefs.Dir) error { return livedir.SetOwnership(runDir, e.Name, e.Mode, e.UID, e.GID) })
		} else {
			err = dir.ChownFile(e.Name, e.Mode, e.UID, e.GID)
		}
		if err != nil {
			return damage, err
		}
		damage[i].Mended = true
	}
	return damage, nil
}
