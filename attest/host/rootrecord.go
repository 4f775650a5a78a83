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

// A srkRecord is the storage root that secrets go to and come from: in the file, how
// key files name it (4 bytes, big-endian), the Name of the attestation key that
// vouched for it, and its TPMT_PUBLIC. A wrong one costs a refusal.
type srkRecord struct {
	root   tpm.StorageRoot
	akName []byte
}

// nameSize is that of a Name by SHA-256 (TPM 2.0 part 1, section 16).
const nameSize = 2 + 32

// loadSRKRecord reads the record. It returns nil and no error if the record is missing or corrupt.
func loadSRKRecord(dir string) (*srkRecord, error) {
	if dir == "" {
		return nil, nil
	}
	data, err := safefs.ReadFile(filepath.Join(dir, RootRecordName), maxRecordSize)
	if errno, ok := errors.AsType[syscall.Errno](err); ok && errno != syscall.ENOENT {
		return nil, fmt.Errorf("read storage root record: %w", err)
	}
	if err != nil {
		data = nil // missing, too large or not a regular file
	}
	return parseSRKRecord(data), nil
}

// parseSRKRecord decodes a record, or returns nil if it is invalid.
func parseSRKRecord(data []byte) *srkRecord {
	if len(data) < 4+nameSize {
		return nil
	}
	r := &srkRecord{akName: data[4 : 4+nameSize]}
	r.root.Parent, r.root.Public = tpm2.TPMHandle(binary.BigEndian.Uint32(data)), data[4+nameSize:]
	if tpm.CheckParent(r.root.Parent) != nil || tpm.CheckStorageRoot(r.root.Public) != nil {
		return nil
	}
	return r
}

// save keeps the record, for root alone.
func (r srkRecord) save(dir string) error {
	if dir == "" {
		return nil
	}
	data := slices.Concat(binary.BigEndian.AppendUint32(nil, uint32(r.root.Parent)), r.akName, r.root.Public)
	path := filepath.Join(dir, RootRecordName)
	if existing, err := safefs.ReadFile(path, maxRecordSize); err == nil && bytes.Equal(existing, data) {
		return nil
	}
	if err := writeRecord(path, data); err != nil {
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
	record, err := loadSRKRecord(dir)
	if record == nil {
		return nil, err
	}
	return &record.root, nil
}
