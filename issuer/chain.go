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
)

const (
	maxCertificatePEM = 16 << 10 // one certificate; a real one is about 1 KiB
	maxChainLen       = 8        // certificates beside the leaf
)

// MaxAnchors bounds the roots of one anchor: the one in use, and others while a
// CA is replaced.
const MaxAnchors = 4

// ParseAnchors reads the roots that chains must reach from the text of their file:
// one PEM certificate, or up to [MaxAnchors] while a CA is replaced, each a CA that
// signed itself and none twice. Their dates are looked at when a reply is judged.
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

// maxBundleLen bounds the certificates of one bundle: the roots, and intermediates.
const maxBundleLen = 16

// ParseBundle reads a CA bundle from the text of its file: PEM certificates, each
// a CA, of which one to [MaxAnchors] signed themselves. The others are
// intermediates; without intermediates it is what [ParseAnchors] reads.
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

// EncodeCertificates writes certificates as PEM blocks that end in a newline each.
func EncodeCertificates(certificates []*x509.Certificate) []byte {
	var text []byte
	for _, cert := range certificates {
		text = append(text, encodeCertificate(cert)...)
	}
	return text
}

func contains(list []*x509.Certificate, cert *x509.Certificate) bool {
	return slices.ContainsFunc(list, cert.Equal)
}

// selfSignedCache are the DER of the last certificates that were found to have signed themselves:
// the certificates of a renewal share a few, and each signature can take a millisecond.
var selfSignedCache struct {
	sync.Mutex
	recent []string // at most MaxAnchors
}

// isSelfSigned reports whether cert is issued and signed by itself
// (RFC 5280 section 3.2).
func isSelfSigned(cert *x509.Certificate) bool {
	selfSignedCache.Lock()
	defer selfSignedCache.Unlock()
	raw, recent := string(cert.Raw), selfSignedCache.recent
	if slices.Contains(recent, raw) {
		return true
	}
	selfSigned := bytes.Equal(cert.RawSubject, cert.RawIssuer) && cert.CheckSignatureFrom(cert) == nil
	if selfSigned {
		selfSignedCache.recent = append([]string{raw}, recent[:min(len(recent), MaxAnchors-1)]...)
	}
	return selfSigned
}

// parseReply returns the certificate and the CA certificates that came with it.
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

// Authorities returns the CA certificates of a reply, the issuer first. They are not judged.
func (r Reply) Authorities() ([]*x509.Certificate, error) {
	_, replyCAs, err := parseReply(r)
	return replyCAs, err
}

// Announces reports that a chain has a root beside another certificate of its name and key. Only
// such a chain can have [Successors]. It checks no signature.
func Announces(chain []*x509.Certificate) bool {
	return slices.ContainsFunc(chain, func(root *x509.Certificate) bool {
		return slices.ContainsFunc(chain, func(cross *x509.Certificate) bool { return isCrossCertOf(cross, root) })
	})
}

func isCrossCertOf(cross, root *x509.Certificate) bool {
	return bytes.Equal(root.RawSubject, root.RawIssuer) && !bytes.Equal(cross.RawSubject, cross.RawIssuer) &&
		bytes.Equal(cross.RawSubject, root.RawSubject) && bytes.Equal(cross.RawSubjectPublicKeyInfo, root.RawSubjectPublicKeyInfo)
}

// parseCertificates reads the text of a file: at least one certificate, and at most limit.
func parseCertificates(label string, text []byte, limit int) ([]*x509.Certificate, error) {
	if len(text) > limit*maxCertificatePEM {
		return nil, ruleErrorf(RuleSize, "%s has %d bytes, at most %d are allowed", label, len(text), limit*maxCertificatePEM)
	}
	certificates, err := pemutil.Certificates(text)
	if err != nil {
		return nil, wrapRuleError(RuleSyntax, label, err)
	}
	if len(certificates) > limit {
		return nil, ruleErrorf(RuleSize, "%s has more than %d certificates", label, limit)
	}
	return certificates, nil
}

// parseCertificate reads text that is one PEM certificate without headers, with
// nothing but white space around it.
func parseCertificate(label, text string) (*x509.Certificate, error) {
	if len(text) > maxCertificatePEM {
		return nil, ruleErrorf(RuleSize, "%s has %d bytes, at most %d are allowed", label, len(text), maxCertificatePEM)
	}
	text = strings.TrimSpace(text)
	if !strings.HasPrefix(text, "-----BEGIN CERTIFICATE-----") {
		return nil, ruleErrorf(RuleSyntax, "%s is not a PEM certificate", label)
	}
	if strings.Count(text, "-----BEGIN") != 1 { // pem.Decode steps over blocks that it cannot read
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

// encodeCertificate returns cert as PEM that ends in a newline, unlike the
// texts of a reply.
func encodeCertificate(cert *x509.Certificate) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})
}

// buildChain finds the longest path from leaf over the served CAs to one of the
// anchors: certificate first, root last. While a CA is replaced that is the one over the
// cross certificate, which clients with either root accept. Other roots that came along
// are believed in nothing.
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
			continue // sent along, and trusted only because it is pinned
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

// chainError gives the reason of crypto/x509 the name of our rule. A stranger is a root
// that came along and is not pinned; nil is none.
func chainError(leaf *x509.Certificate, anchors []*x509.Certificate, unpinnedRoot *x509.Certificate, err error) error {
	var invalid x509.CertificateInvalidError
	if errors.As(err, &invalid) {
		switch invalid.Reason {
		case x509.Expired:
			if !invalid.Cert.Equal(leaf) {
				return wrapRuleError(RuleIssuerExpired, fmt.Sprintf("%q", invalid.Cert.Subject), err)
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
