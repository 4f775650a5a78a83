// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"archive/zip"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"filippo.io/age"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

const damagedHint = "copy the backup again, or use another one"

// A Backup is a snapshot, an archive, or both.
type Backup struct {
	SnapshotPath string // empty for a machine without OpenBao
	ArchivePath  string // empty for a plain snapshot
	// Manifest has only Time and OpenBao for a plain snapshot.
	Manifest Manifest

	// SnapshotSize is the size of the snapshot without compression. Only [Open] sets it.
	SnapshotSize uint64

	manifestText, signature []byte
}

// Open finds the files of the backup that path belongs to, and checks that none is damaged or cut off.
func Open(path string) (*Backup, error) {
	b, err := Find(path)
	if err != nil {
		return nil, err
	}
	if b.ArchivePath != "" {
		if err := b.readFiles(func(io.Reader) error { return nil }); err != nil {
			return nil, err
		}
	}
	if b.SnapshotPath == "" {
		return b, nil
	}
	snapshot, err := inspectSnapshot(b.SnapshotPath, "")
	if errors.Is(err, fs.ErrNotExist) && b.ArchivePath != "" {
		return nil, errhint.Errorf("put the backup's snapshot next to its .zip file, under that name", "%w", err)
	}
	if err != nil {
		return nil, errhint.Errorf(damagedHint, "%w", err)
	}
	b.SnapshotSize = snapshot.size
	if b.ArchivePath == "" {
		b.Manifest = Manifest{Time: snapshot.time, OpenBao: &OpenBaoPart{SnapshotSHA256: snapshot.sha256}}
	}
	return b, b.checkSnapshotDigest(snapshot.sha256)
}

// Find reads the manifest of the archive at path, or of the archive next to the snapshot at path. It checks
// nothing else, and leaves the manifest of a plain snapshot empty.
func Find(path string) (*Backup, error) {
	if strings.HasSuffix(path, archiveSuffix) {
		return openArchive(path)
	}
	if _, err := os.Stat(path); err != nil {
		return nil, err
	}
	saved, err := list(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	for _, file := range saved {
		isSameBackup := file.machine != "" && snapshotName(file.time) == filepath.Base(path)
		if !isSameBackup {
			continue
		}
		b, err := openArchive(file.path)
		if err != nil || b.SnapshotPath != "" { // another machine's job may have run in the same second
			return b, err
		}
	}
	return &Backup{SnapshotPath: path}, nil
}

func openArchive(path string) (*Backup, error) {
	archive, err := zip.OpenReader(path)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
		return nil, err
	}
	if err != nil {
		return nil, damaged(path, err)
	}
	defer func() { _ = archive.Close() }() // it was only read
	b, err := readManifest(&archive.Reader)
	if err != nil {
		return nil, damaged(path, err)
	}
	if b.Manifest.Version != archiveVersion && b.Manifest.Version != uncompressedVersion {
		return nil, errhint.Errorf("install the omen package that the machine had last",
			"%s has version %d, but this omen reads only versions up to %d", path, b.Manifest.Version, archiveVersion)
	}
	b.ArchivePath = path
	if b.Manifest.OpenBao != nil {
		b.SnapshotPath = filepath.Join(filepath.Dir(path), snapshotName(b.Manifest.Time))
	}
	return b, nil
}

func damaged(path string, err error) error {
	return errhint.Errorf(damagedHint, "%s is damaged or cut off: %w", path, err)
}

// plainWordPattern matches the manifest's values that become part of a path or reach the shell.
var plainWordPattern = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9._-]{0,252}$`)

func readManifest(archive *zip.Reader) (b *Backup, err error) {
	b = new(Backup)
	if b.manifestText, err = readMember(archive, manifestMember); err != nil {
		return nil, err
	}
	if b.signature, err = readMember(archive, signatureMember); err != nil {
		return nil, err
	}
	if err := json.Unmarshal(b.manifestText, &b.Manifest); err != nil {
		return nil, fmt.Errorf("%s: %w", manifestMember, err)
	}
	words := []string{b.Manifest.KeyID}
	if b.Manifest.Host != "" {
		words = append(words, b.Manifest.Host)
	}
	if tag := b.Manifest.KeylimeTag(); tag != "" {
		words = append(words, tag)
	}
	for _, word := range words {
		if !plainWordPattern.MatchString(word) {
			return nil, fmt.Errorf("%s has the invalid value %.80q", manifestMember, word)
		}
	}
	return b, nil
}

// KeylimeTag returns the tag of the images of Keylime's servers, or "" if the machine ran none under Podman.
func (m Manifest) KeylimeTag() string {
	if m.Keylime == nil {
		return ""
	}
	return m.Keylime.Tag
}

func readMember(archive *zip.Reader, name string) ([]byte, error) {
	member, err := archive.Open(name)
	if err != nil {
		return nil, err
	}
	defer func() { _ = member.Close() }() // it was only read
	return safefs.ReadAll(member, maxManifestSize)
}

// readFiles passes the encrypted files to read, and then compares their checksum with the manifest.
func (b *Backup) readFiles(read func(io.Reader) error) error {
	archive, err := zip.OpenReader(b.ArchivePath)
	if err != nil {
		return damaged(b.ArchivePath, err)
	}
	defer func() { _ = archive.Close() }() // it was only read
	name := filesMember
	if b.Manifest.Version == uncompressedVersion {
		name = uncompressedMember
	}
	member, err := archive.Open(name)
	if err != nil {
		return damaged(b.ArchivePath, err)
	}
	digest := sha256.New()
	if err := read(io.TeeReader(member, digest)); err != nil {
		return err
	}
	if _, err := io.Copy(digest, member); err != nil {
		return damaged(b.ArchivePath, err)
	}
	if hex.EncodeToString(digest.Sum(nil)) != b.Manifest.FilesSHA256 {
		return damaged(b.ArchivePath, errors.New("the files do not have the manifest's checksum"))
	}
	return nil
}

// ID identifies the content of the backup.
func (b *Backup) ID() string {
	if b.ArchivePath == "" {
		return b.Manifest.OpenBao.SnapshotSHA256
	}
	digest := sha256.Sum256(b.manifestText)
	return hex.EncodeToString(digest[:])
}

// LoadSnapshot replaces a server's storage with the snapshot. It fails afterwards if the file has changed
// since [Open].
func (b *Backup) LoadSnapshot(bao *openbao.Client) error {
	return b.sendSnapshot(bao, bao.LoadSnapshot)
}

// VerifySnapshot has a server that was restored from the snapshot check the snapshot's sealed checksums. That
// server loads the snapshot again, and is of no further use.
func (b *Backup) VerifySnapshot(bao *openbao.Client) error {
	err := b.sendSnapshot(bao, bao.LoadOwnSnapshot)
	if openbao.IsResponseError(err) {
		return errhint.Errorf("use a copy that nobody could have changed", "%s is not as OpenBao has saved it: %w", b.SnapshotPath, err)
	}
	return err
}

func (b *Backup) sendSnapshot(bao *openbao.Client, send func(io.Reader)) error {
	file, err := os.Open(b.SnapshotPath)
	if err != nil {
		return err
	}
	defer file.Close()
	digest := sha256.New()
	send(io.TeeReader(file, digest))
	if err := bao.Err(); err != nil {
		return err
	}
	return b.checkSnapshotDigest(hex.EncodeToString(digest.Sum(nil)))
}

func (b *Backup) checkSnapshotDigest(digest string) error {
	if digest != b.Manifest.OpenBao.SnapshotSHA256 {
		return errhint.Errorf(damagedHint, "%s is not the snapshot of this backup", b.SnapshotPath)
	}
	return nil
}

// Decrypt checks that the machine has signed the archive, and writes the tar file to w. After an error, the
// caller must discard what w has received.
func (b *Backup) Decrypt(bao *openbao.Client, w io.Writer) error {
	record := openbao.Get[keyRecord](bao.WithNamespace(""), keyPath(b.Manifest.KeyID))
	if err := bao.Err(); err != nil {
		return fmt.Errorf("read the backup's key, which needs an administrator's login: %w", err)
	}
	if err := b.checkSigner(record); err != nil {
		return errhint.Errorf("it belongs to another site, is newer than OpenBao's data, or was changed after it was saved", "%s: %w", b.ArchivePath, err)
	}
	identity, err := age.ParseHybridIdentity(record.Identity)
	if err != nil {
		return fmt.Errorf("the key at %s is damaged", keyPath(b.Manifest.KeyID)) // age's error may quote the key
	}
	return b.readFiles(func(encrypted io.Reader) error {
		files, err := age.Decrypt(encrypted, identity)
		if err == nil {
			err = decompress(w, files, b.Manifest.Version)
		}
		if err != nil {
			return fmt.Errorf("decrypt %s: %w", b.ArchivePath, err)
		}
		return nil
	})
}

func (b *Backup) checkSigner(record keyRecord) error {
	switch {
	case len(record.PublicKey) != ed25519.PublicKeySize:
		return errors.New("this OpenBao does not have the archive's key")
	case !ed25519.Verify(record.PublicKey, b.manifestText, b.signature):
		return errors.New("the archive's signature is wrong")
	case record.Machine != b.Manifest.Machine:
		return fmt.Errorf("the machine %q has signed this backup of %q", record.Machine, b.Manifest.Machine)
	case b.Manifest.OpenBao != nil && !record.HasOpenBao:
		return fmt.Errorf("the machine %q, which has no OpenBao, has signed this backup of OpenBao", record.Machine)
	}
	return nil
}

// OtherMachines returns the path of each other machine's newest archive in the backup's directory.
func (b *Backup) OtherMachines() (paths []string, err error) {
	saved, err := list(filepath.Dir(b.SnapshotPath))
	isListed := map[string]bool{"": true, b.Manifest.Machine: true}
	for _, file := range saved {
		if !isListed[file.machine] {
			isListed[file.machine] = true
			paths = append(paths, file.path)
		}
	}
	return paths, err
}
