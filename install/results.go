// SPDX-License-Identifier: Apache-2.0

package install

import (
	"crypto/x509"
	"strings"
	"time"

	"funlab.casa/omen/install/generation"
)

// Installed is the current set.
type Installed struct {
	Generation   int           `json:"generation"`
	Unproven     bool          `json:"unproven,omitempty"` // its installation, or the rollback to it, was interrupted
	Damage       []Damage      `json:"damage,omitempty"`   // what other programs did to its files
	Certificates []Certificate `json:"certificates"`
	Doubts       []Doubt       `json:"doubts,omitempty"` // installed, but not seen served
	Down         []string      `json:"down,omitempty"`   // services, by profile, that did not come back after a rollback
	Reloading    *Reloading    `json:"reloading,omitempty"`
}

// Reloading is a reload command that has not ended yet. Its set is proven or rolled back later.
type Reloading struct {
	Command string    `json:"command"`
	Since   time.Time `json:"since"`
}

// Certificate describes one installed leaf.
type Certificate struct {
	Name       string    `json:"name"`
	CommonName string    `json:"common_name"`
	Serial     string    `json:"serial"` // as OpenBao writes it: hexadecimal pairs with colons
	NotBefore  time.Time `json:"not_before"`
	NotAfter   time.Time `json:"not_after"`
	KeyPlace   string    `json:"-"` // KeyInFile, KeySealed or KeyInTPM
	Sealed     []byte    `json:"-"` // the sealed key
	NotGiven   bool      `json:"-"` // the sealed key is not unsealed
}

// A Doubt is a certificate that is installed, but was not seen served. It causes no rollback: the
// service runs as before.
type Doubt struct {
	Certificate string `json:"certificate"`
	Reason      string `json:"reason"`
	Remedy      string `json:"remedy,omitempty"`
	Outdated    bool   `json:"-"` // the port presents a previous certificate of this host; only set in a Delivery
}

// Damage is one file that is not as Install left it.
type Damage = generation.Damage

// Harm is what another program did to a file of a generation.
type Harm = generation.Harm

// What can have happened.
const (
	Changed   = generation.Changed
	Missing   = generation.Missing
	Added     = generation.Added
	Reowned   = generation.Reowned
	PlainLost = generation.PlainLost
)

// Inspected is one certificate of the current set, and what is wrong with it.
type Inspected struct {
	Certificate
	Presented []*x509.Certificate // the certificate, then its intermediates
	Missing   error               // it is not there, or no certificate; the rest is empty
	DNSNames  []string
	Addresses []string // IP addresses, as net.IP and netip.Addr write them
	URIs      []string
	Usage     error // it has another usage than its profile's, or more than one
	Pair      error // its key is another one, or cannot be read
	Chain     error // it does not reach a root of the set's CA file
}

// Finding is one question put to a service, and what came of it.
type Finding struct {
	Certificate string // name in the configuration; "" for the host as a whole
	Agent       string // UUID, where an agent of Keylime is asked about
	Check       string // what was checked, in words
	Detail      string // what was learnt, when it is right
	Did         string // what was done about it, in words; mostly nothing
	Err         error  // what is wrong; nil when it is right, or was not checked
}

// notCheckedPrefix begins the Detail of a check that could not be made.
const notCheckedPrefix = "not checked: "

// notChecked returns the finding for a check that could not be made.
func notChecked(certificate, check, reason string) Finding {
	return Finding{Certificate: certificate, Check: check, Detail: notCheckedPrefix + reason}
}

// NotChecked reports whether the check could not be made, and why. Such a finding has no Err.
func (f Finding) NotChecked() (reason string, ok bool) {
	if f.Err != nil || !strings.HasPrefix(f.Detail, notCheckedPrefix) {
		return "", false
	}
	return strings.TrimPrefix(f.Detail, notCheckedPrefix), true
}
