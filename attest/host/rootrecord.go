// SPDX-License-Identifier: Apache-2.0

package host

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/internal/util/safefs"
)

// RootRecordName is the file of the storage root in the state directory.
const RootRecordName = "srk.pub"

// A rootRecord is the storage root that secrets go to and come from: in the file, how
// key files name it (4 bytes, big-endian), the Name of the attestation key that
// vouched for it, and its TPMT_PUBLIC. A wrong one costs a refusal.
type rootRecord struct {
	root    tpm.StorageRoot
	voucher []byte
}

// nameSize is that of a Name by SHA-256 (TPM 2.0 part 1, section 16).
const nameSize = 2 + 32

// loadRoot reads the record. It returns nil and no error if the record is missing or corrupt.
func loadRoot(dir string) (*rootRecord, error) {
	if dir == "" {
		return nil, nil
	}
	text, err := safefs.ReadFile(filepath.Join(dir, RootRecordName), maxRecord)
	if errno, ok := errors.AsType[syscall.Errno](err); ok && errno != syscall.ENOENT {
		return nil, fmt.Errorf("read storage root record: %w", err)
	}
	if err != nil {
		text = nil // missing, too large or not a regular file
	}
	return parseRoot(text), nil
}

// parseRoot decodes a record, or returns nil if it is invalid.
func parseRoot(text []byte) *rootRecord {
	if len(text) < 4+nameSize {
		return nil
	}
	r := &rootRecord{voucher: text[4 : 4+nameSize]}
	r.root.Parent, r.root.Public = tpm2.TPMHandle(binary.BigEndian.Uint32(text)), text[4+nameSize:]
	if tpm.CheckParent(r.root.Parent) != nil || tpm.CheckStorageRoot(r.root.Public) != nil {
		return nil
	}
	return r
}

// save keeps the record, for root alone.
func (r rootRecord) save(dir string) error {
	if dir == "" {
		return nil
	}
	text := slices.Concat(binary.BigEndian.AppendUint32(nil, uint32(r.root.Parent)), r.voucher, r.root.Public)
	path := filepath.Join(dir, RootRecordName)
	if there, err := safefs.ReadFile(path, maxRecord); err == nil && bytes.Equal(there, text) {
		return nil
	}
	if err := replace(path, text); err != nil {
		return fmt.Errorf("keep storage root record: %w", err)
	}
	return nil
}

// RecordedRoot is [ReadRecordedRoot] without the error: it also returns nil for an unreadable record.
func RecordedRoot(dir string) *tpm.StorageRoot {
	root, _ := ReadRecordedRoot(dir) //nolint:errcheck // the released signature has no error; the product calls ReadRecordedRoot
	return root
}

// ReadRecordedRoot returns the storage root that is on record in a state directory, or nil if the
// record is missing or corrupt. The result is only as trustworthy as the file.
func ReadRecordedRoot(dir string) (*tpm.StorageRoot, error) {
	known, err := loadRoot(dir)
	if known == nil {
		return nil, err
	}
	return &known.root, nil
}
