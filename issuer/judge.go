// SPDX-License-Identifier: Apache-2.0

package issuer

import (
	"bytes"
	"crypto/x509"
	"fmt"
	"slices"
	"time"
)

// Rule names what a reply broke. The words are for errors, logs and metrics.
type Rule string

// The rules of [Judge], in the order in which they are looked at.
const (
	RuleSize          Rule = "size"           // something is longer or more than a real reply holds
	RuleSyntax        Rule = "syntax"         // not exactly one PEM certificate where one belongs
	RuleKey           Rule = "key"            // the certificate is for another key
	RuleValidity      Rule = "validity"       // the certificate's dates: not yet, no longer, too long, too short
	RuleAnchor        Rule = "anchor"         // the pinned root is no root, or the reply leads to another one
	RuleIssuerExpired Rule = "issuer-expired" // the root or an intermediate is not valid at this time
	RuleChain         Rule = "chain"          // no chain from the certificate to the pinned root
	RuleSPIFFE        Rule = "spiffe"         // not an X509-SVID of the SPIFFE ID asked for
	RuleUsage         Rule = "usage"          // another usage, a further one, or a CA
	RuleName          Rule = "name"           // a name too many, too few, or of a kind not asked for
)

// JudgementError is why a reply was not accepted. Its text is printable
// whatever the reply contained.
type JudgementError struct {
	Rule   Rule
	Detail string // what was found and what was wanted
	Err    error  // the cause from crypto/x509 or go-spiffe, or nil
}

// Error names the rule and the detail.
func (e *JudgementError) Error() string {
	return fmt.Sprintf("issued certificate breaks rule %s: %s", e.Rule, e.Detail)
}

// Unwrap returns the cause.
func (e *JudgementError) Unwrap() error { return e.Err }

func ruleErrorf(rule Rule, format string, args ...any) error {
	return &JudgementError{Rule: rule, Detail: sanitize(fmt.Sprintf(format, args...))}
}

func wrapRuleError(rule Rule, label string, err error) error {
	return &JudgementError{Rule: rule, Detail: sanitize(label + ": " + err.Error()), Err: err}
}

// Reply is the data of an answer to pki/sign/:role, as OpenBao names it: PEM
// texts, without a final newline.
type Reply struct {
	Certificate string   // certificate
	IssuingCA   string   // issuing_ca; may be empty when CAChain has it
	CAChain     []string // ca_chain, one certificate each; the root in it is optional
}

// Issued is a reply that was found to be exactly what was asked for.
type Issued struct {
	Leaf     *x509.Certificate
	ChainPEM []byte    // the certificate, then the intermediates in order; each ends in a newline
	CAPEM    []byte    // the intermediates, then every pinned root; each ends in a newline
	NotAfter time.Time // the first end in the chain: from then on nobody accepts it

	Authorities []*x509.Certificate // the CAs of the chain: who issued the certificate first, the pinned root last

	verifiedPEM [2]string // by [Judge]: ChainPEM and CAPEM as they were
}

// Vouches reports that [Judge] has verified this very chain, with these CAs.
func (i *Issued) Vouches(chain, ca []byte) bool {
	return len(chain) > 0 && i.verifiedPEM == [2]string{string(chain), string(ca)}
}

// RenewAt is two thirds of the way from the start of the certificate to the
// first end in its chain; see [RenewAt].
func (i *Issued) RenewAt() time.Time { return RenewAt(i.Leaf.NotBefore, i.NotAfter) }

// Tolerances of the dates.
const (
	// lifetimeSlack is what a certificate may live longer than asked: OpenBao
	// starts it not_before_duration (30 s unless the role says otherwise)
	// before now, and counts in whole seconds.
	lifetimeSlack = 5 * time.Minute
	// minRemaining is what must be left: less is over before it is served.
	minRemaining = time.Minute
	// maxLikelyClockSkew is the difference up to which a start in the future is told
	// as clocks that differ. It is refused all the same: nobody whose clock is
	// right would accept the certificate yet.
	maxLikelyClockSkew = 5 * time.Minute
)

// Judge decides whether reply is the certificate that r asked for, over the
// key whose DER SubjectPublicKeyInfo is spki, at the time now. It checks that
//
//   - everything is within bounds and is one PEM certificate each;
//   - the certificate is over our key;
//   - it is valid now, for at least a minute more, and not for longer than
//     asked (5 minutes of slack);
//   - it chains to one of the anchors, the pinned self-signed roots, through CAs
//     valid now; another root in the reply is of no use to it;
//   - with a SPIFFE ID, it is a valid X509-SVID under that root;
//   - it is no CA, has digitalSignature without keyCertSign and cRLSign, and
//     its extended key usage is exactly the one asked for;
//   - its names are exactly those asked for: the common name, the DNS names
//     (the common name is one of them), the addresses, the SPIFFE ID, and no
//     name of any other kind.
//
// Every refusal is a [*JudgementError]; a bad r is the error of [Request.Check].
func Judge(reply Reply, r Request, spki []byte, anchors []*x509.Certificate, now time.Time) (*Issued, error) {
	if err := r.Check(); err != nil {
		return nil, err
	}
	leaf, replyCAs, err := parseReply(reply)
	if err != nil {
		return nil, err
	}
	if !bytes.Equal(leaf.RawSubjectPublicKeyInfo, spki) {
		return nil, ruleErrorf(RuleKey, "the certificate was issued for another key")
	}
	if err := verifyValidity(leaf, r.TTL, now); err != nil {
		return nil, err
	}
	chain, err := buildChain(leaf, replyCAs, anchors, r.Usage, now)
	if err != nil {
		return nil, err
	}
	if err := verifySVID(chain, r.URI, now); err != nil {
		return nil, err
	}
	for _, verify := range []func(*x509.Certificate, Request) error{verifyUsage, verifyNames} {
		if err := verify(leaf, r); err != nil {
			return nil, err
		}
	}
	return newIssued(chain, anchors, now)
}

// verifyValidity checks the certificate's own validity against the lifetime asked.
func verifyValidity(leaf *x509.Certificate, ttl time.Duration, now time.Time) error {
	if early := leaf.NotBefore.Sub(now); early > 0 {
		hint := "check this host's clock and the server's"
		if early <= maxLikelyClockSkew {
			hint = "the clocks of this host and the server differ by about this much"
		}
		return ruleErrorf(RuleValidity, "not valid before %s, which is in %s: %s",
			formatTime(leaf.NotBefore), early.Round(time.Second), hint)
	}
	if remaining := leaf.NotAfter.Sub(now); remaining < minRemaining {
		return ruleErrorf(RuleValidity, "expires at %s, in less than %s", formatTime(leaf.NotAfter), minRemaining)
	}
	if lifetime := leaf.NotAfter.Sub(leaf.NotBefore); lifetime > ttl+lifetimeSlack {
		return ruleErrorf(RuleValidity, "the lifetime is %s, requested was %s", lifetime, ttl)
	}
	return nil
}

// verifyUsage checks that the certificate can be used for what was asked and for
// nothing else.
func verifyUsage(leaf *x509.Certificate, r Request) error {
	switch {
	case leaf.IsCA:
		return ruleErrorf(RuleUsage, "the certificate is a CA certificate")
	case leaf.KeyUsage&x509.KeyUsageDigitalSignature == 0:
		return ruleErrorf(RuleUsage, "the key usage lacks digitalSignature")
	case leaf.KeyUsage&(x509.KeyUsageCertSign|x509.KeyUsageCRLSign) != 0:
		return ruleErrorf(RuleUsage, "the key usage allows signing certificates or CRLs")
	case len(leaf.UnknownExtKeyUsage) != 0:
		return ruleErrorf(RuleUsage, "the extended key usage is %s in addition to %s", leaf.UnknownExtKeyUsage[0], r.Usage.description())
	case !slices.Equal(slices.Sorted(slices.Values(leaf.ExtKeyUsage)), r.Usage.extKeyUsages()):
		return ruleErrorf(RuleUsage, "the extended key usage is not exactly %s", r.Usage.description())
	}
	return nil
}

// newIssued puts the accepted chain, certificate first and root last, into the
// files' shape. The CA file has every anchor, in their order: it is the same
// whichever of them the chain reaches.
func newIssued(chain, anchors []*x509.Certificate, now time.Time) (*Issued, error) {
	rootIndex := len(chain) - 1
	result := &Issued{
		Leaf: chain[0], NotAfter: chain[0].NotAfter,
		ChainPEM: EncodeCertificates(chain[:rootIndex]),
		CAPEM:    EncodeCertificates(slices.Concat(chain[1:rootIndex], anchors)),

		Authorities: chain[1:],
	}
	result.verifiedPEM = [2]string{string(result.ChainPEM), string(result.CAPEM)}
	for _, cert := range chain[1:] {
		if cert.NotAfter.Before(result.NotAfter) {
			result.NotAfter = cert.NotAfter
		}
	}
	if result.NotAfter.Sub(now) < minRemaining {
		return nil, ruleErrorf(RuleIssuerExpired, "a CA in the chain expires at %s, in less than %s",
			formatTime(result.NotAfter), minRemaining)
	}
	return result, nil
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }
