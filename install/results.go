// SPDX-License-Identifier: Apache-2.0

package install

import (
	"crypto/x509"
	"strings"
	"time"

	"funlab.casa/omen/internal/install/generation"
)

// Installed describes the current generation of a certificate set.
type Installed struct {
	Generation int `json:"generation"`
	// Unproven is true if the installation of this generation, or the rollback to it, was
	// interrupted.
	Unproven bool `json:"unproven,omitempty"`
	// Damage lists the files that other programs have modified.
	Damage       []Damage      `json:"damage,omitempty"`
	Certificates []Certificate `json:"certificates"`
	// Doubts lists the certificates that are installed but unverified.
	Doubts []UnverifiedCertificate `json:"doubts,omitempty"`
	// Down lists the profiles of the services that did not come back after a rollback.
	Down      []string   `json:"down,omitempty"`
	Reloading *Reloading `json:"reloading,omitempty"`
}

// Reloading describes a reload command that is still running. Its certificate set is verified or
// rolled back after the command exits.
type Reloading struct {
	Command string    `json:"command"`
	Since   time.Time `json:"since"`
}

// Certificate describes an installed leaf certificate.
type Certificate struct {
	Name       string    `json:"name"`
	CommonName string    `json:"common_name"`
	Serial     string    `json:"serial"` // colon-separated hex bytes, as in OpenBao
	NotBefore  time.Time `json:"not_before"`
	NotAfter   time.Time `json:"not_after"`
	KeyPlace   string    `json:"-"` // KeyInFile, KeySealed or KeyInTPM
	Sealed     []byte    `json:"-"` // sealed key, if any
	NotGiven   bool      `json:"-"` // whether the key is sealed and not currently unsealed
}

// An UnverifiedCertificate is a certificate that is installed, but that its service was not seen to
// serve. It does not cause a rollback, because the service works no worse than before.
type UnverifiedCertificate struct {
	Certificate string `json:"certificate"`
	Reason      string `json:"reason"`
	Remedy      string `json:"remedy,omitempty"`
	// Outdated is true if the port still presents an earlier certificate of this host. It is set
	// only in a Delivery.
	Outdated bool `json:"-"`
}

// Damage describes a file that has changed since it was installed.
type Damage = generation.Damage

// DamageKind is the way in which a file differs from what was installed.
type DamageKind = generation.DamageKind

// The kinds of damage.
const (
	Changed   = generation.Changed
	Missing   = generation.Missing
	Added     = generation.Added
	Reowned   = generation.OwnershipChanged
	PlainLost = generation.KeyMismatch
)

// Inspected describes one certificate of the current generation, and any problems with it.
type Inspected struct {
	Certificate
	Presented []*x509.Certificate // leaf followed by its intermediates
	// Missing is set if the file is absent or holds no certificate. All other fields except Name
	// are then empty.
	Missing   error
	DNSNames  []string
	Addresses []string // IP addresses, in the format of net.IP and netip.Addr
	URIs      []string
	Usage     error // set if the extended key usage differs from the profile's
	Pair      error // set if the key does not match or cannot be read
	Chain     error // set if the chain does not lead to a root in the set's CA file
}

// Finding is the result of one check of a service or its files.
type Finding struct {
	Certificate string // configured certificate name; empty for host-wide checks
	Agent       string // UUID of the Keylime agent that was checked, if any
	Check       string // human-readable name of the check
	Detail      string // additional information if the check passed
	Did         string // corrective action that was taken; usually empty
	Err         error  // nil if the check passed or was skipped
	Warning     string // a fault that does not fail the check; usually empty
	// LacksIntermediate is true if the service sends its certificate without the intermediate CA.
	LacksIntermediate bool
}

// notCheckedPrefix starts the Detail of a check that was skipped.
const notCheckedPrefix = "not checked: "

// newSkippedFinding returns the finding for a check that had to be skipped.
func newSkippedFinding(certificate, check, reason string) Finding {
	return Finding{Certificate: certificate, Check: check, Detail: notCheckedPrefix + reason}
}

// NotChecked reports whether the check was skipped, and why. A skipped check has no Err.
func (f Finding) NotChecked() (reason string, ok bool) {
	if f.Err != nil || !strings.HasPrefix(f.Detail, notCheckedPrefix) {
		return "", false
	}
	return strings.TrimPrefix(f.Detail, notCheckedPrefix), true
}

func (f Finding) hasPassed() bool {
	_, isSkipped := f.NotChecked()
	return f.Err == nil && !isSkipped
}
