// SPDX-License-Identifier: Apache-2.0

package attacker

import (
	"bytes"
	"crypto"
	"crypto/ed25519"
	"crypto/x509"
	"maps"
	"slices"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
)

// TPM simulates a TPM and the machine that contains it, including the machine's measurements and
// firmware event log. Callers may modify all fields. A TPM is not safe for concurrent use.
type TPM struct {
	EK            crypto.Signer // *rsa.PrivateKey or *ecdsa.PrivateKey
	EKCertificate []byte        // DER, or nil if the EK is uncertified
	Intermediates [][]byte      // DER, starting with the EK's issuer
	AK            *AK
	Counters      Counters
	// Events are the entries of the firmware's event log. If both Events and RawLog are nil, the
	// machine has no log.
	Events []Event
	// RawLog, if not nil, is used as the event log instead of Events.
	RawLog []byte
	// LoginKey, if not nil, signs each quote, and each login offers it. It is stored on the machine's disk.
	LoginKey ed25519.PrivateKey
	// LoginKeyVolatile makes each login declare that a reboot may delete LoginKey.
	LoginKeyVolatile bool

	pcrs map[pcrKey][]byte
}

// Counters holds the fields of TPMS_CLOCK_INFO (TPM 2.0 Part 2, 10.11.1) and the firmware version.
type Counters struct {
	Clock    uint64 // in milliseconds
	Reset    uint32
	Restart  uint32
	Unsafe   bool // whether Clock may repeat a value reported earlier
	Firmware uint64
}

// NewTPMWithLoginKey is like [NewTPM], for a machine that has a login key, as omen-agent gives it one.
func NewTPMWithLoginKey(v *Vendor, kind KeyKind) (*TPM, error) {
	t, err := NewTPM(v, kind)
	if err != nil {
		return nil, err
	}
	_, t.LoginKey, err = ed25519.GenerateKey(nil)
	return t, err
}

// NewTPM returns a TPM whose EK is certified by v, or is uncertified if v is nil. The TPM has a
// reset count of 3, no measurements and no event log.
func NewTPM(v *Vendor, kind KeyKind) (*TPM, error) {
	ek, err := kind.Generate()
	if err != nil {
		return nil, err
	}
	return NewTPMWithEK(v, ek)
}

// NewTPMWithEK is like [NewTPM] but uses an existing endorsement key.
func NewTPMWithEK(v *Vendor, ek crypto.Signer) (*TPM, error) {
	ak, err := NewAK()
	if err != nil {
		return nil, err
	}
	t := &TPM{EK: ek, AK: ak, Counters: Counters{Clock: 1000, Reset: 3, Firmware: 0x2019102300163636}}
	if v == nil {
		return t, nil
	}
	t.Intermediates = v.Chain()
	t.EKCertificate, err = v.Certify(ek.Public())
	return t, err
}

// WithoutCertificate returns a clone of t that has no EK certificate and no intermediates.
func (t *TPM) WithoutCertificate() *TPM {
	clone := t.Clone()
	clone.EKCertificate = nil
	clone.Intermediates = nil
	return clone
}

// ID returns the TPM ID, which is derived from the EK.
func (t *TPM) ID() (attest.TPMID, error) { return attest.NewTPMID(t.EK.Public()) }

// EKPublic returns the DER SubjectPublicKeyInfo of the endorsement key.
func (t *TPM) EKPublic() ([]byte, error) { return x509.MarshalPKIXPublicKey(t.EK.Public()) }

// Clone returns an independent TPM with the same keys and state, like the TPM of a copied virtual
// machine.
func (t *TPM) Clone() *TPM {
	c := *t
	ak := *t.AK
	c.AK = &ak
	c.EKCertificate = bytes.Clone(t.EKCertificate)
	c.RawLog = bytes.Clone(t.RawLog)
	c.Intermediates = slices.Clone(t.Intermediates)
	c.Events = slices.Clone(t.Events)
	c.pcrs = maps.Clone(t.pcrs) // a shallow copy suffices: values are never modified in place
	return &c
}

// NewAK replaces the AK with a random new key from [attest.AKTemplate]. This differs from a real
// TPM, which always derives the same key from a template.
func (t *TPM) NewAK() error {
	ak, err := NewAK()
	t.AK = ak
	return err
}

// Reset simulates a TPM Reset (TPM 2.0 Part 1, 12.2.3.2): the machine is power cycled and boots the
// same software. The clock keeps advancing.
func (t *TPM) Reset() {
	t.Counters.Reset++
	t.Counters.Restart = 0
	t.Counters.Clock++
}

// Restart simulates a TPM Restart: the machine is suspended and then resumes.
func (t *TPM) Restart() {
	t.Counters.Restart++
	t.Counters.Clock++
}

// Clear simulates TPM2_Clear (TPM 2.0 Part 3, 24.6), which resets the counters and the clock. The
// endorsement hierarchy, and therefore the AK, is unchanged.
func (t *TPM) Clear() {
	t.Counters.Clock = 0
	t.Counters.Reset = 0
	t.Counters.Restart = 0
}

// pcrKey identifies a PCR by bank and index.
type pcrKey struct {
	bank tpm2.TPMAlgID
	pcr  int
}
