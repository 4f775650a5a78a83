// SPDX-License-Identifier: Apache-2.0

package issuer

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/internal/util/x509util"
)

const (
	maxCertificatePEMSize = 16 << 10 // bytes per certificate; about 1 KiB is typical
	maxChainLen           = 8        // certificates, not counting the leaf
)

// MaxAnchors is the maximum number of roots in an anchor file. More than one is needed during a CA
// rotation.
const MaxAnchors = 4

// ParseAnchors parses an anchor file, which holds the trusted roots as PEM. The file has one
// certificate, or up to [MaxAnchors] during a CA rotation. Each must be a self-signed CA and appear
// only once. Validity periods are checked later, by [Verify].
func ParseAnchors(text []byte) ([]*x509.Certificate, error) {
	anchors, err := parseCertificates("anchor", text, MaxAnchors)
	if err != nil {
		return nil, err
	}
	for i, anchor := range anchors {
		if !anchor.IsCA || !isSelfSigned(anchor) {
			return nil, ruleErrorf(RuleAnchor, "the root %q in the anchor file is not a self-signed CA", anchor.Subject)
		}
		if contains(anchors[:i], anchor) {
			return nil, ruleErrorf(RuleAnchor, "the root %q is in the anchor file twice", anchor.Subject)
		}
	}
	return anchors, nil
}

// maxBundleLen is the maximum number of roots and intermediates in a CA bundle.
const maxBundleLen = 16

// ParseBundle parses a PEM bundle of CA certificates, and separates the self-signed roots from the
// intermediates. The bundle must have 1 to [MaxAnchors] roots. A bundle without intermediates has
// the format of an anchor file; see [ParseAnchors].
func ParseBundle(text []byte) (roots, intermediates []*x509.Certificate, err error) {
	all, err := parseCertificates("CA bundle", text, maxBundleLen)
	if err != nil {
		return nil, nil, err
	}
	for _, cert := range all {
		switch {
		case !cert.IsCA:
			return nil, nil, ruleErrorf(RuleChain, "%q in the CA bundle is not a CA certificate", cert.Subject)
		case isSelfSigned(cert):
			roots = append(roots, cert)
		default:
			intermediates = append(intermediates, cert)
		}
	}
	if len(roots) == 0 || len(roots) > MaxAnchors {
		return nil, nil, ruleErrorf(RuleAnchor, "the CA bundle has %d self-signed roots, expected 1 to %d", len(roots), MaxAnchors)
	}
	return roots, intermediates, nil
}

// EncodeCertificates encodes certificates as PEM blocks, each of which ends in a newline.
func EncodeCertificates(certificates []*x509.Certificate) []byte {
	return x509util.EncodeCertificates(certificates)
}

func contains(list []*x509.Certificate, cert *x509.Certificate) bool {
	return slices.ContainsFunc(list, cert.Equal)
}

// selfSignedCache holds the DER of the certificates that isSelfSigned has verified most recently.
// It saves repeated signature checks, which can take a millisecond each, because the certificates
// in one renewal share a few roots.
var selfSignedCache struct {
	sync.Mutex
	recent []string // newest first; at most MaxAnchors entries
}

// isSelfSigned reports whether cert is issued and signed by itself
// (RFC 5280 section 3.2).
func isSelfSigned(cert *x509.Certificate) bool {
	selfSignedCache.Lock()
	defer selfSignedCache.Unlock()
	raw := string(cert.Raw)
	recent := selfSignedCache.recent
	if slices.Contains(recent, raw) {
		return true
	}
	selfSigned := bytes.Equal(cert.RawSubject, cert.RawIssuer) && cert.CheckSignatureFrom(cert) == nil
	if selfSigned {
		selfSignedCache.recent = append([]string{raw}, recent[:min(len(recent), MaxAnchors-1)]...)
	}
	return selfSigned
}

// parseReply returns the leaf certificate and the CA certificates in a reply.
func parseReply(reply Reply) (leaf *x509.Certificate, replyCAs []*x509.Certificate, err error) {
	leaf, err = parseCertificate("certificate", reply.Certificate)
	if err != nil {
		return nil, nil, err
	}
	if len(reply.CAChain) > maxChainLen {
		return nil, nil, ruleErrorf(RuleSize, "ca_chain has %d certificates, at most %d are allowed", len(reply.CAChain), maxChainLen)
	}
	texts := reply.CAChain
	if reply.IssuingCA != "" {
		texts = append([]string{reply.IssuingCA}, texts...)
	}
	for i, text := range texts {
		cert, err := parseCertificate(fmt.Sprintf("CA certificate %d", i), text)
		if err != nil {
			return nil, nil, err
		}
		replyCAs = append(replyCAs, cert)
	}
	return leaf, replyCAs, nil
}

// Authorities returns the CA certificates in the reply, starting with the issuer. It does not
// verify them.
func (r Reply) Authorities() ([]*x509.Certificate, error) {
	_, replyCAs, err := parseReply(r)
	return replyCAs, err
}

// HasCrossSignedRoot reports whether chain contains both a root and a cross certificate with that
// root's subject and key. [Successors] can find a successor only in such a chain.
// HasCrossSignedRoot verifies no signatures.
func HasCrossSignedRoot(chain []*x509.Certificate) bool {
	return slices.ContainsFunc(chain, func(root *x509.Certificate) bool {
		return slices.ContainsFunc(chain, func(cross *x509.Certificate) bool { return isCrossCertOf(cross, root) })
	})
}

func isCrossCertOf(cross, root *x509.Certificate) bool {
	return bytes.Equal(root.RawSubject, root.RawIssuer) && !bytes.Equal(cross.RawSubject, cross.RawIssuer) &&
		bytes.Equal(cross.RawSubject, root.RawSubject) && bytes.Equal(cross.RawSubjectPublicKeyInfo, root.RawSubjectPublicKeyInfo)
}

// parseCertificates parses a PEM file that must contain between one and limit certificates. The
// label names the file in errors.
func parseCertificates(label string, text []byte, limit int) ([]*x509.Certificate, error) {
	if len(text) > limit*maxCertificatePEMSize {
		return nil, ruleErrorf(RuleSize, "%s has %d bytes, at most %d are allowed", label, len(text), limit*maxCertificatePEMSize)
	}
	certificates, err := pemutil.ParseCertificates(text)
	if err != nil {
		return nil, wrapRuleError(RuleSyntax, label, err)
	}
	if len(certificates) > limit {
		return nil, ruleErrorf(RuleSize, "%s has more than %d certificates", label, limit)
	}
	return certificates, nil
}

// parseCertificate parses exactly one PEM certificate. The block must have no headers, and be
// surrounded by nothing but white space.
func parseCertificate(label, text string) (*x509.Certificate, error) {
	if len(text) > maxCertificatePEMSize {
		return nil, ruleErrorf(RuleSize, "%s has %d bytes, at most %d are allowed", label, len(text), maxCertificatePEMSize)
	}
	text = strings.TrimSpace(text)
	if !strings.HasPrefix(text, "-----BEGIN CERTIFICATE-----") {
		return nil, ruleErrorf(RuleSyntax, "%s is not a PEM certificate", label)
	}
	if strings.Count(text, "-----BEGIN") != 1 { // pem.Decode silently skips malformed blocks
		return nil, ruleErrorf(RuleSyntax, "%s has more than one PEM block", label)
	}
	block, rest := pem.Decode([]byte(text))
	if block == nil || block.Type != "CERTIFICATE" || len(block.Headers) != 0 || len(rest) != 0 {
		return nil, ruleErrorf(RuleSyntax, "%s is not exactly one PEM certificate", label)
	}
	cert, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return nil, wrapRuleError(RuleSyntax, label, err)
	}
	return cert, nil
}

// buildChain verifies leaf and returns its longest chain through replyCAs to one of the anchors,
// with the leaf first and the root last. Roots in replyCAs are never trusted unless they are
// pinned.
//
// During a CA rotation, the longest chain includes the cross certificate, so a client accepts it
// whether it trusts the old or the new root.
func buildChain(leaf *x509.Certificate, replyCAs, anchors []*x509.Certificate,
	usage Usage, now time.Time,
) ([]*x509.Certificate, error) {
	if len(anchors) == 0 {
		return nil, ruleErrorf(RuleAnchor, "no root certificate is configured (anchor)")
	}
	roots, intermediates := x509.NewCertPool(), x509.NewCertPool()
	for _, anchor := range anchors {
		if !isSelfSigned(anchor) {
			return nil, ruleErrorf(RuleAnchor, "%q in the anchor file is not a root certificate", anchor.Subject)
		}
		roots.AddCert(anchor)
	}
	var unpinnedRoot *x509.Certificate
	for _, cert := range replyCAs {
		switch {
		case contains(anchors, cert):
			continue // a pinned root is already in the root pool
		case !cert.IsCA:
			return nil, ruleErrorf(RuleChain, "%q in the chain is not a CA certificate", cert.Subject)
		case isSelfSigned(cert):
			unpinnedRoot = cert
			continue
		}
		intermediates.AddCert(cert)
	}
	chains, err := leaf.Verify(x509.VerifyOptions{
		Roots:         roots,
		Intermediates: intermediates,
		CurrentTime:   now,
		KeyUsages:     usage.extKeyUsages(),
	})
	if err != nil {
		return nil, chainError(leaf, anchors, unpinnedRoot, err)
	}
	return slices.MaxFunc(chains, func(a, b []*x509.Certificate) int { return len(a) - len(b) }), nil
}

// chainError converts an error from crypto/x509 to a VerificationError with the matching rule. If
// the reply contained a root that is not pinned, unpinnedRoot is that root; otherwise it is nil.
func chainError(leaf *x509.Certificate, anchors []*x509.Certificate, unpinnedRoot *x509.Certificate, err error) error {
	if invalidErr, ok := errors.AsType[x509.CertificateInvalidError](err); ok {
		switch invalidErr.Reason {
		case x509.Expired:
			if !invalidErr.Cert.Equal(leaf) {
				return wrapRuleError(RuleIssuerExpired, fmt.Sprintf("%q", invalidErr.Cert.Subject), err)
			}
		case x509.IncompatibleUsage:
			return wrapRuleError(RuleUsage, "extended key usage", err)
		}
	}
	if unpinnedRoot != nil {
		return wrapRuleError(RuleAnchor, fmt.Sprintf("OpenBao returned a chain to the root %q, which is not in the anchor file", unpinnedRoot.Subject), err)
	}
	var pinned []string
	for _, anchor := range anchors {
		pinned = append(pinned, fmt.Sprintf("%q", anchor.Subject))
	}
	return wrapRuleError(RuleChain, "the chain does not lead to the configured root "+strings.Join(pinned, " or "), err)
}
