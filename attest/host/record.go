// SPDX-License-Identifier: Apache-2.0

package host

import (
	"bytes"
	"crypto/x509"
	"encoding/json"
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

// RecordName is the record's file in the state directory.
const RecordName = "tpm.json"

// maxRecordSize bounds the record's file: certificates in base64 and little else.
const maxRecordSize = 48 << 10

// A tpmRecord is what a TPM said when it was last looked at. It saves the TPM
// work and proves nothing.
type tpmRecord struct {
	Version       int            `json:"version"`
	EK            string         `json:"ek"`
	Source        ekSource       `json:"source,omitempty"`
	EKCertificate []byte         `json:"ek_certificate,omitempty"`
	EKChain       [][]byte       `json:"ek_chain,omitempty"`
	EKPublic      []byte         `json:"ek_public,omitempty"` // DER SubjectPublicKeyInfo, instead of a certificate
	TPMID         attest.TPMID   `json:"tpm_id"`
	AKHandle      tpm2.TPMHandle `json:"ak_handle"` // 0: not persistent
	AKPublic      []byte         `json:"ak_public"` // TPMT_PUBLIC
}

const recordVersion = 1

// loadRecord returns the keys on record, or nil: a record that is missing, cannot be
// read or contradicts itself is no record.
func loadRecord(dir string) *identityKeys {
	if dir == "" {
		return nil
	}
	data, err := safefs.ReadFile(filepath.Join(dir, RecordName), maxRecordSize)
	if err != nil {
		return nil
	}
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.DisallowUnknownFields()
	var r tpmRecord
	if err := decoder.Decode(&r); err != nil {
		return nil
	}
	return r.parseKeys()
}

// RecordedAK is the Name of the attestation key that is on record in a state folder, nil
// where none is.
func RecordedAK(dir string) []byte {
	recorded := loadRecord(dir)
	if recorded == nil {
		return nil
	}
	return recorded.ak.Name()
}

// parseKeys rebuilds what follows from a record, nil where it contradicts itself.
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

// parseEK is the key on record, from where its source says.
func (r tpmRecord) parseEK() (*requestEK, error) {
	switch {
	case r.Source == sourceNV && r.EKPublic == nil, r.Source == sourceFile && r.EKPublic == nil:
		return parseEndorsementKey(r.EKCertificate, r.Source)
	case r.Source == sourceNone && r.EKCertificate == nil:
		key, err := x509.ParsePKIXPublicKey(r.EKPublic)
		if err != nil {
			return nil, err
		}
		return newEndorsementKey(key)
	default:
		return nil, errors.New("record of the TPM is inconsistent")
	}
}

// save keeps the record: all of it or none, for root alone.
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
		return fmt.Errorf("keep TPM record: %w", err)
	}
	return nil
}

// removeRecord removes the file of a record, if there is one.
func removeRecord(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("forget record: %w", err)
	}
	return nil
}

// writeRecord puts content in a file of mode 0600 in one step, in a folder that is made
// if it is not there.
func writeRecord(path string, content []byte) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return safefs.WriteFileSynced(path, content, 0o600)
}
