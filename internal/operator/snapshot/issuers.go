// SPDX-License-Identifier: Apache-2.0

package snapshot

import (
	"crypto/x509"
	"slices"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/util/lists"
)

// IssuerSettings holds the settings that can keep an issuer from signing.
type IssuerSettings struct {
	Usage   string
	Revoked bool
}

// Signer returns the default issuer of a mount, or nil if the mount has no default issuer with a key.
// The published roots follow its chain, because OpenBao's chain may not include the root.
func (s *Snapshot) Signer(mount string) *openbao.CA {
	for _, ca := range s.Issuers[mount].Value {
		if ca.Default && ca.KeyID != "" {
			signer := *ca
			signer.Chain = slices.Concat(ca.Chain, s.PublishedRoots(mount))
			return &signer
		}
	}
	return nil
}

func (r *reader) readIssuers() {
	r.Issuers = map[string]Section[[]*openbao.CA]{}
	r.IssuerSettings = map[string]Section[IssuerSettings]{}
	r.CRLs = map[string]Section[*x509.RevocationList]{}
	var used []string
	if r.Fleet.Value.Digest != "" {
		used = r.Fleet.Value.Mounts()
	}
	for _, h := range r.Hosts {
		used = lists.Union(used, r.MountsOf(h)...)
	}
	mounts := r.Mounts
	for _, mount := range used {
		mounts = lists.Union(mounts, setup.DedicatedRootMounts(mount)...)
	}
	for _, mount := range mounts {
		section := readSection(r.bao, func(bao *openbao.Client) []*openbao.CA { return bao.CAs(mount) })
		// Listing issuers needs no permission, so a denial means that a root's mount does not exist.
		if !openbao.IsDenied(section.Err) || slices.Contains(used, mount) {
			r.Issuers[mount] = section
		}
	}
	for _, mount := range used {
		if signer := r.Signer(mount); signer != nil {
			r.IssuerSettings[mount] = readSection(r.bao, func(bao *openbao.Client) IssuerSettings { return openbao.Get[IssuerSettings](bao, signer.Path()) })
			r.readCRLs(signer.Chain)
		}
	}
}

// readCRLs reads the CRL of each CA in chain whose key is in OpenBao.
func (r *reader) readCRLs(chain []*x509.Certificate) {
	for _, issuers := range r.Issuers {
		for _, ca := range issuers.Value {
			if ca.KeyID != "" && slices.ContainsFunc(chain, ca.Certificate().Equal) {
				r.CRLs[ca.Path()] = readSection(r.bao, func(bao *openbao.Client) *x509.RevocationList { return bao.CRL(ca) })
			}
		}
	}
}
