// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/issuer"
)

// A succession is the replacement of one root in one file, as the state folder has it. Only a root
// that was seen to name a successor is ever removed from a file.
type succession struct {
	File    string    `json:"file"`
	Mount   string    `json:"mount"` // that has announced it
	Old     storedCA  `json:"old"`
	New     storedCA  `json:"new"`
	Cross   storedCA  `json:"cross"`
	Below   storedCAs `json:"intermediates,omitempty"` // of both roots
	Ended   time.Time `json:"ended,omitzero"`          // when the old root left the file
	Failure string    `json:"failure,omitempty"`       // why the file could not be written
}

// crossLasts is how long Keylime's servers present the cross certificate after a succession has ended.
// An agent that pushes reads one root only, and changes to the new one at its next check-in.
const crossLasts = 2 * time.Hour

// storedCA is a certificate that is PEM in JSON.
type storedCA struct{ *x509.Certificate }

type storedCAs []storedCA

// MarshalText implements encoding.TextMarshaler.
func (c storedCA) MarshalText() ([]byte, error) {
	return issuer.EncodeCertificates([]*x509.Certificate{c.Certificate}), nil
}

// UnmarshalText implements encoding.TextUnmarshaler.
func (c *storedCA) UnmarshalText(text []byte) error {
	all, err := keypair.ParseCertificates(text)
	if err != nil || len(all) != 1 {
		return errors.Join(errors.New("not one certificate"), err)
	}
	c.Certificate = all[0]
	return nil
}

// complete reports that a stored succession has all its certificates.
func (s *succession) complete() bool {
	return s != nil && !slices.Contains(slices.Concat(s.Below, storedCAs{s.Old, s.New, s.Cross}), storedCA{})
}

// learn adds the intermediates that a chain has below either root. The chain loses the old one when
// the new one issues, while its certificates are still served.
func (s *succession) learn(chain []*x509.Certificate) {
	for _, ca := range chain {
		known := slices.ContainsFunc(s.Below, func(c storedCA) bool { return c.Equal(ca) })
		below := issuer.SignedBy(ca, s.New.Certificate) || s.restsOnOld(ca)
		if below && !known && ca.IsCA && !keypair.IsRoot(ca) && len(s.Below) < issuer.MaxAnchors {
			s.Below = append(s.Below, storedCA{ca})
		}
	}
}

// signedByOld is true of the old root, of its intermediates and of the cross certificate.
func (s *succession) signedByOld(cert *x509.Certificate) bool {
	return issuer.SignedBy(cert, s.Old.Certificate)
}

// restsOnOld reports that a certificate is of no use without the old root.
func (s *succession) restsOnOld(cert *x509.Certificate) bool {
	return !bytes.Equal(cert.RawSubject, s.New.RawSubject) && s.signedByOld(cert)
}

// leadsToNew reports that the first CA of a chain, which issues, is the new root or below it.
func (s *succession) leadsToNew(chain []*x509.Certificate) bool {
	return len(chain) > 0 && slices.ContainsFunc(keypair.IssuersOf(chain[0], append(slices.Clone(chain), s.New.Certificate)), s.New.Equal)
}

// intermediates returns those of both roots while both are pinned, and none otherwise.
func (s *succession) intermediates(pinned []*x509.Certificate) (all []*x509.Certificate) {
	if slices.ContainsFunc(pinned, s.Old.Equal) && slices.ContainsFunc(pinned, s.New.Equal) {
		for _, ca := range s.Below {
			all = append(all, ca.Certificate)
		}
	}
	return all
}

// bridges reports that the cross certificate continues a chain that ends below the new root.
func (s *succession) bridges(issued *issuer.Issued, now time.Time) bool {
	root := issued.Authorities[len(issued.Authorities)-1]
	return root.Equal(s.New.Certificate) && now.Before(s.Old.NotAfter) && (s.Ended.IsZero() || now.Before(s.Ended.Add(crossLasts)))
}

// remark says why the file does not follow, and what to do.
func (s *succession) remark() string {
	return fmt.Sprintf("%s cannot follow the CA from %q to %q: %s (let root write there; or copy the file to /etc/omen-agent, and name the copy in agent.toml)",
		s.File, AuthorityOf(s.Old.Certificate).Name, AuthorityOf(s.New.Certificate).Name, s.Failure)
}
