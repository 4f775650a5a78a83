// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"archive/tar"
	"archive/zip"
	"cmp"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json/v2"
	"fmt"
	"io"
	"time"

	"filippo.io/age"
)

// The members of an archive.
const (
	filesMember     = "files.tar.zst.age"
	manifestMember  = "manifest.json"
	signatureMember = "manifest.sig"

	maxManifestSize = 1 << 20
)

// The versions of an archive.
const (
	archiveVersion = 2
	// An archive of uncompressedVersion has uncompressedMember in place of filesMember.
	uncompressedVersion = 1
	uncompressedMember  = "files.tar.age"
)

// A Manifest describes a backup. It is not encrypted, so it holds no secret. Trust it only after
// [Backup.Decrypt] has succeeded.
type Manifest struct {
	Version     int       `json:"version"`
	KeyID       string    `json:"key_id"`
	Machine     string    `json:"machine"`        // the machine's host name at the time of its setup
	Host        string    `json:"host,omitempty"` // its name in the fleet; empty if it has not joined
	Time        time.Time `json:"time"`
	FilesSHA256 string    `json:"files_sha256"`

	OpenBao *OpenBaoPart `json:"openbao,omitzero"` // nil for a machine without OpenBao
	Keylime *KeylimePart `json:"keylime,omitzero"` // nil for a machine without Keylime's servers

	Failed  []string `json:"failed,omitempty"`   // the parts that the job could not save
	LeftOut []string `json:"left_out,omitempty"` // what the job never saves, such as a file with an SSH key
}

// OpenBaoPart describes the OpenBao of a backup.
type OpenBaoPart struct {
	SnapshotSHA256 string `json:"snapshot_sha256"`
	Seal           string `json:"seal"`
	// AuditDirs must exist before OpenBao can be unsealed, and so before the configuration can be decrypted.
	AuditDirs []string `json:"audit_dirs,omitempty"`
}

// KeylimePart describes the Keylime servers of a backup.
type KeylimePart struct {
	// Tag is the tag of the servers' images. It is empty unless they ran under Podman's Quadlet.
	Tag string `json:"tag,omitempty"`
}

// writeArchive writes an archive to w. addFiles fills the tar file, and may change the manifest.
func writeArchive(w io.Writer, keys *machineKeys, manifest *Manifest, addFiles func(*tar.Writer) error) error {
	archive := zip.NewWriter(w)
	create := func(name string) (io.Writer, error) {
		return archive.CreateHeader(&zip.FileHeader{Name: name, Method: zip.Store, Modified: manifest.Time})
	}
	files, err := create(filesMember)
	if err != nil {
		return err
	}
	digest := sha256.New()
	if err := encryptFiles(io.MultiWriter(files, digest), keys.recipient, addFiles); err != nil {
		return err
	}
	manifest.Version = archiveVersion
	manifest.KeyID = keys.KeyID
	manifest.FilesSHA256 = hex.EncodeToString(digest.Sum(nil))
	text, err := json.Marshal(manifest)
	if err != nil {
		return err
	}
	if len(text) > maxManifestSize { // no restore would open the archive
		return fmt.Errorf("the list of the %d files that were left out is too long", len(manifest.LeftOut))
	}
	for _, member := range []struct {
		name    string
		content []byte
	}{{manifestMember, text}, {signatureMember, ed25519.Sign(keys.signer, text)}} {
		out, err := create(member.name)
		if err != nil {
			return err
		}
		if _, err := out.Write(member.content); err != nil {
			return err
		}
	}
	return archive.Close()
}

func encryptFiles(w io.Writer, recipient age.Recipient, addFiles func(*tar.Writer) error) error {
	encrypted, err := age.Encrypt(w, recipient)
	if err != nil {
		return err
	}
	compressed, err := NewCompressor(encrypted)
	if err != nil {
		return err
	}
	files := tar.NewWriter(compressed)
	addErr := addFiles(files)
	// The compressor writes in the background until it is closed, so close it after a failure too.
	if err := cmp.Or(addErr, files.Close(), compressed.Close()); err != nil {
		return err
	}
	return encrypted.Close()
}
