// SPDX-License-Identifier: Apache-2.0

package signedboot

import (
	"bytes"
	"cmp"
	"crypto"
	"crypto/sha256"
	"crypto/x509"
	"encoding/asn1"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"funlab.casa/omen/attest/eventlog"
	"funlab.casa/omen/internal/util/pcr7"
)

// Signers maps the IDs of signers to their display names. An ID is "sha256-" followed by the hash of
// a certificate. For any other entry in PCR 7, the hash covers the whole event.
type Signers map[string]string

// IDs returns the sorted IDs.
func (s Signers) IDs() []string { return slices.Sorted(maps.Keys(s)) }

// Label describes a signer in printable ASCII. Anyone can give a certificate any name, so the label
// includes the start of the ID.
func (s Signers) Label(id string) string { return fmt.Sprintf("%+.64q (%.19s)", s[id], id) }

// Except returns the sorted IDs of the signers that accepted does not cover. A vendor's CA also
// covers its successors, because an ordinary update may switch to them.
func (s Signers) Except(accepted []string) []string {
	unknown := without(s.IDs(), accepted)
	for _, id := range accepted {
		unknown = without(unknown, successorsOf(id))
	}
	return unknown
}

func (s Signers) add(hashed []byte, name string) {
	s[fmt.Sprintf("sha256-%x", sha256.Sum256(hashed))] = fmt.Sprintf("%.64s", escape(name))
}

// ErrValidationOff means that shim starts unsigned kernels, although the firmware enforces Secure Boot.
var ErrValidationOff = errors.New("shim does not verify signatures (its validation is turned off)")

// ReadSigners returns the signers with which the firmware and shim have authorized code. The result is
// empty if the log names no certificate and no image hash. The caller must have verified PCR 7.
//
// An event whose data does not match its digest is an error, because it could hide that shim's
// validation is off.
func ReadSigners(log *eventlog.Log, hash crypto.Hash) (Signers, error) {
	r := signerReader{signers: Signers{}}
	for e := range eventsOf(log, hash, signerPCR) {
		if err := r.read(e); err != nil {
			return nil, err
		}
		if len(r.signers) > maxSigners {
			return nil, fmt.Errorf("PCR 7 names more than %d signers", maxSigners)
		}
	}
	if !r.hasAuthority {
		return Signers{}, nil
	}
	return r.signers, nil
}

type signerReader struct {
	signers       Signers
	hasAuthority  bool // whether a certificate or an image hash was found
	pastSeparator bool
	db            []byte // the first measurement of db, which is the whole database
}

func (r *signerReader) read(e event) error {
	if e.isSeparator() {
		r.pastSeparator = true
		return nil
	}
	data, ok := e.hashedPart(e.Data)
	if !ok {
		return e.unreadable("does not match its digest")
	}
	v := parseVariable(data)
	switch {
	case pcr7.IsHarmlessText(data):
	case v.isFromShim("MokSBState") && !bytes.Equal(v.content, []byte{0}):
		return ErrValidationOff
	case v.isFromShim("MokSBState", "SbatLevel", "MokListTrusted"):
	case v.name == eventlog.DB && r.db == nil && !r.pastSeparator:
		r.db = data
	case !bytes.Equal(data, r.db):
		r.addEntry(v, data)
	}
	return nil
}

// addEntry also considers events before the separator. Firmware logs each signer only once, and may
// first use it for an option ROM.
func (r *signerReader) addEntry(v variable, data []byte) {
	withoutOwner := v.content[min(guidSize, len(v.content)):]
	for _, der := range [][]byte{v.content, withoutOwner} {
		if isCertificate(der) {
			r.signers.add(der, commonName(der))
			r.hasAuthority = true
			return
		}
	}
	switch {
	case !r.pastSeparator && v.name != eventlog.DB: // a setting, such as dbx
	case len(v.content) == sha256.Size || len(withoutOwner) == sha256.Size:
		r.signers.add(data, "image hash in "+v.name)
		r.hasAuthority = true
	default:
		r.signers.add(data, strings.TrimSpace("unknown event "+v.name))
	}
}

// isCertificate checks only the outer structure, because firmware accepts certificates that package
// x509 rejects, such as those with a negative serial number.
func isCertificate(der []byte) bool {
	var certificate struct {
		Body, Algorithm asn1.RawValue
		Signature       asn1.BitString
	}
	rest, err := asn1.Unmarshal(der, &certificate)
	return err == nil && len(rest) == 0
}

func commonName(der []byte) string {
	certificate, err := x509.ParseCertificate(der)
	if err != nil {
		return "nonstandard certificate"
	}
	return cmp.Or(certificate.Subject.CommonName, certificate.Subject.String())
}

const (
	guidSize = 16
	shimGUID = "\x50\xab\x5d\x60\x46\xe0\x00\x43\xab\xb6\x3d\xd8\x10\xdd\x8b\x23"
)

// A variable is a UEFI_VARIABLE_DATA (TCG PC Client Platform Firmware Profile, 10.2.6).
type variable struct {
	guid, name string
	content    []byte
}

func (v variable) isFromShim(names ...string) bool {
	return v.guid == shimGUID && slices.Contains(names, v.name)
}

// parseVariable returns the zero value if data is not a variable. It allows trailing bytes, because
// old versions of shim measure the padding of their structure.
func parseVariable(data []byte) variable {
	const headerSize = guidSize + 8 + 8
	if len(data) < headerSize {
		return variable{}
	}
	nameLength := binary.LittleEndian.Uint64(data[guidSize:])
	contentSize := binary.LittleEndian.Uint64(data[guidSize+8:])
	rest := data[headerSize:]
	if nameLength > uint64(len(rest))/2 || contentSize > uint64(len(rest))-2*nameLength {
		return variable{}
	}
	name, ok := decodeUTF16(rest[:2*nameLength])
	if !ok {
		return variable{}
	}
	return variable{guid: string(data[:guidSize]), name: name, content: rest[2*nameLength:][:contentSize]}
}
