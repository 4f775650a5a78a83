// SPDX-License-Identifier: Apache-2.0

package host

import (
	"bytes"
	"context"
	"encoding/asn1"
	"math/big"
	"slices"

	"funlab.casa/omen/attest"
)

// x509Certificate is as much of a certificate (RFC 5280, 4.1) as a host looks at.
// Vendors made certificates with negative serial numbers, which package x509 does not
// parse, and the server knows better what it forgives.
type x509Certificate struct {
	TBS struct {
		Version                                         int `asn1:"optional,explicit,default:0,tag:0"`
		Serial                                          *big.Int
		Signature, Issuer, Validity, Subject, PublicKey asn1.RawValue
	}
	Algorithm asn1.RawValue
	Signature asn1.BitString
}

// readChain reads which authorities stand above the endorsement key's certificate, as
// far as the TPM keeps their certificates: those of Intel's firmware TPMs are nowhere
// else. A chain that cannot be read is none, since the server may know it.
func (p *Prover) readChain(ctx context.Context, ek *requestEK) {
	if ek.certificate == nil {
		return
	}
	if stored, err := p.tpm.ReadChain(ctx); err == nil {
		ek.chain = issuerChain(ek.certificate, stored)
	}
}

// issuerChain picks the certificates of those that may have signed der, the nearest first,
// without the root: by their names. Whether they did sign is for the server to say.
func issuerChain(der []byte, stored [][]byte) (chain [][]byte) {
	var child, candidate x509Certificate
	for queue := [][]byte{der}; len(queue) > 0 && len(chain) < attest.MaxIntermediates; queue = queue[1:] {
		if _, err := asn1.Unmarshal(queue[0], &child); err != nil {
			continue
		}
		for _, candidateDER := range stored {
			_, err := asn1.Unmarshal(candidateDER, &candidate)
			isIssuer := err == nil && bytes.Equal(candidate.TBS.Subject.FullBytes, child.TBS.Issuer.FullBytes)
			if !isIssuer || len(candidateDER) > attest.MaxCertificate || bytes.Equal(candidate.TBS.Subject.FullBytes, candidate.TBS.Issuer.FullBytes) || containsDER(chain, candidateDER) {
				continue
			}
			chain, queue = append(chain, candidateDER), append(queue, candidateDER)
		}
	}
	return chain[:min(len(chain), attest.MaxIntermediates)]
}

func containsDER(list [][]byte, der []byte) bool {
	return slices.ContainsFunc(list, func(other []byte) bool { return bytes.Equal(other, der) })
}

// intermediates are the certificates that the configuration names and, after them,
// those that the TPM keeps, as many as a request may have.
func (p *Prover) intermediates(ek *requestEK) [][]byte {
	list := slices.Clone(p.config.EKIntermediates)
	for _, der := range ek.chain {
		if !p.omitTPMChain && len(list) < attest.MaxIntermediates && !containsDER(list, der) {
			list = append(list, der)
		}
	}
	return list
}

// LeaveOutChain has the next Requests go without the certificates of authorities that
// the TPM keeps. It reports whether that makes a difference: an older server may refuse
// a request for them that it takes without.
func (p *Prover) LeaveOutChain() bool {
	if p.keys == nil || p.omitTPMChain || len(p.keys.ek.chain) == 0 {
		return false
	}
	p.omitTPMChain = true
	return true
}
