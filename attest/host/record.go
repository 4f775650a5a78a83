// SPDX-License-Identifier: Apache-2.0

package host

import (
	"crypto/x509"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/util/safefs"
)

// RecordName is the name of the TPM record's file in the state directory.
const RecordName = "tpm.json"

// maxRecordSize limits the size of a record file, which consists mostly of base64 certificates.
const maxRecordSize = 48 << 10

// A tpmRecord caches the EK and AK that were last read from the TPM. Its only purpose is to save
// TPM commands, and its contents are not trusted.
type tpmRecord struct {
	Version       int            `json:"version"`
	EK            string         `json:"ek"`
	Source        ekSource       `json:"source,omitempty"`
	EKCertificate []byte         `json:"ek_certificate,omitempty"`
	EKChain       [][]byte       `json:"ek_chain,omitempty"`
	EKPublic      []byte         `json:"ek_public,omitempty"` // DER SubjectPublicKeyInfo, if there is no certificate
	TPMID         attest.TPMID   `json:"tpm_id"`
	AKHandle      tpm2.TPMHandle `json:"ak_handle"` // 0 if the AK is not persistent
	AKPublic      []byte         `json:"ak_public"` // TPMT_PUBLIC
}

const recordVersion = 1

// loadRecord returns the keys in the TPM record in dir. It returns nil if the record is missing,
// unreadable or inconsistent.
func loadRecord(dir string) *identityKeys {
	if dir == "" {
		return nil
	}
	data, err := safefs.ReadFile(filepath.Join(dir, RecordName), maxRecordSize)
	if err != nil {
		return nil
	}
	var r tpmRecord
	if err := jsonv2.Unmarshal(data, &r, jsonv2.RejectUnknownMembers(true)); err != nil {
		return nil
	}
	return r.parseKeys()
}

// RecordedAK returns the Name of the AK that is recorded in the state directory dir, or nil if
// there is no valid record.
func RecordedAK(dir string) []byte {
	recorded := loadRecord(dir)
	if recorded == nil {
		return nil
	}
	return recorded.ak.Name()
}

// parseKeys returns the keys in the record, or nil if the record is invalid or inconsistent.
func (r tpmRecord) parseKeys() *identityKeys {
	if r.Version != recordVersion || (r.AKHandle != 0 && r.AKHandle != attest.AKHandle) {
		return nil
	}
	ek, err := r.parseEK()
	if err != nil || ek.id != r.TPMID || ek.keyType.name != r.EK || slices.ContainsFunc(r.EKChain, hasInvalidSize) {
		return nil
	}
	ek.chain = r.EKChain
	ak, err := attest.ParseAK(r.AKPublic)
	if err != nil {
		return nil
	}
	return &identityKeys{ek: ek, ak: ak, akHandle: r.AKHandle}
}

func hasInvalidSize(der []byte) bool { return len(der) == 0 || len(der) > attest.MaxCertificate }

// parseEK returns the recorded EK, from either the certificate or the bare public key, depending on
// r.Source.
func (r tpmRecord) parseEK() (*endorsementKey, error) {
	switch {
	case r.Source == ekSourceNV && r.EKPublic == nil, r.Source == ekSourceFile && r.EKPublic == nil:
		return parseEndorsementKey(r.EKCertificate, r.Source)
	case r.Source == ekSourceNone && r.EKCertificate == nil:
		key, err := x509.ParsePKIXPublicKey(r.EKPublic)
		if err != nil {
			return nil, err
		}
		return newEndorsementKey(key)
	default:
		return nil, errors.New("record of the TPM is inconsistent")
	}
}

// save atomically writes the keys to the TPM record in dir. Only the file's owner can read it.
func (k *identityKeys) save(dir string) error {
	if dir == "" {
		return nil
	}
	r := tpmRecord{
		Version: recordVersion, EK: k.ek.keyType.name, Source: k.ek.source, EKCertificate: k.ek.certificate, EKChain: k.ek.chain,
		TPMID: k.ek.id, AKHandle: k.akHandle, AKPublic: k.ak.Public(),
	}
	if k.ek.certificate == nil {
		r.EKPublic = k.ek.spki
	}
	data, err := json.MarshalIndent(r, "", "  ")
	if err == nil {
		err = writeRecord(filepath.Join(dir, RecordName), append(data, '\n'))
	}
	if err != nil {
		return fmt.Errorf("save TPM record: %w", err)
	}
	return nil
}

// removeRecord deletes a record file. A missing file is not an error.
func removeRecord(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove TPM record: %w", err)
	}
	return nil
}

// writeRecord atomically replaces the file at path, with mode 0600. It creates the parent directory
// if necessary.
func writeRecord(path string, content []byte) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return safefs.WriteFileSynced(path, content, 0o600)
}
