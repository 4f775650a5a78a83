// SPDX-License-Identifier: Apache-2.0

package host

import (
	"bytes"
	"context"
	"crypto"
	"crypto/x509"
	"encoding/asn1"
	"errors"
	"fmt"
	"slices"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/internal/util/errhint"
)

// An endorsementKey is the public EK. It is taken from the EK certificate or, if there is no
// certificate, from the TPM.
type endorsementKey struct {
	keyType     *ekType
	source      ekSource
	certificate []byte   // DER; nil if the EK is uncertified
	chain       [][]byte // DER issuer certificates from the TPM, nearest first
	spki        []byte   // DER SubjectPublicKeyInfo
	id          attest.TPMID
	public      tpm2.TPMTPublic
}

// ekSource identifies where the EK certificate comes from.
type ekSource string

const (
	ekSourceNV   ekSource = ""     // a certificate in the TPM's NV memory
	ekSourceFile ekSource = "file" // a certificate that the vendor supplied separately
	ekSourceNone ekSource = "none" // no certificate
)

// parseEndorsementKey extracts the EK from a DER certificate. It does not verify the certificate;
// the server does that.
func parseEndorsementKey(der []byte, source ekSource) (*endorsementKey, error) {
	key, err := certificatePublicKey(der)
	if err != nil {
		return nil, fmt.Errorf("parse EK certificate: %w", err)
	}
	ek, err := newEndorsementKey(key)
	if err != nil {
		return nil, fmt.Errorf("use EK certificate: %w", err)
	}
	ek.source = source
	ek.certificate = der
	return ek, nil
}

// certificatePublicKey returns the public key in a DER certificate, without validating the other
// fields.
func certificatePublicKey(der []byte) (crypto.PublicKey, error) {
	var certificate x509Certificate
	rest, err := asn1.Unmarshal(der, &certificate)
	if err != nil {
		return nil, err
	}
	if len(rest) > 0 {
		return nil, fmt.Errorf("%d trailing bytes", len(rest))
	}
	return x509.ParsePKIXPublicKey(certificate.TBS.PublicKey.FullBytes)
}

// newEndorsementKey returns an uncertified endorsementKey for the given public key.
func newEndorsementKey(key crypto.PublicKey) (*endorsementKey, error) {
	public, err := attest.EKPublic(key)
	if err != nil {
		return nil, err
	}
	id, err := attest.NewTPMID(key)
	if err != nil {
		return nil, err
	}
	spki, err := x509.MarshalPKIXPublicKey(key)
	if err != nil {
		return nil, err
	}
	return &endorsementKey{keyType: ekTypeOf(key), source: ekSourceNone, spki: spki, id: id, public: *public}, nil
}

// ErrEKMismatch means that the EK in the TPM differs from the key in the EK certificate. The
// certificate belongs to a different TPM, or to an EK that has since been replaced.
var ErrEKMismatch = errors.New("the endorsement key in the TPM does not match its certificate")

// primary returns the parameters for finding or creating this EK in the TPM.
func (ek *endorsementKey) primary() tpm.Primary {
	want := tpm2.Marshal(ek.public) // safe, because the template is not external input
	return tpm.Primary{Template: ek.keyType.template(), Handle: ek.keyType.handle, Cache: true, Validate: func(public []byte) error {
		if !bytes.Equal(public, want) {
			return ErrEKMismatch
		}
		return nil
	}}
}

// findEK returns the EK that the configuration selects. It queries the TPM and does not use the
// cached keys.
func (p *Prover) findEK(ctx context.Context) (*endorsementKey, error) {
	switch p.config.ekSource() {
	case ekSourceNone:
		return p.uncertifiedEK(ctx)
	case ekSourceFile:
		return p.ekFromConfig(ctx)
	default:
		return p.ekFromNV(ctx)
	}
}

// candidateEKTypes returns the EK types to try: the configured type if there is one, otherwise the
// recorded type, otherwise all types.
func (p *Prover) candidateEKTypes() []ekType {
	switch {
	case !p.config.isAutoEK():
		return []ekType{*ekTypeByName(p.config.EK)}
	case p.recordedEKType != nil:
		return []ekType{*p.recordedEKType}
	default:
		return ekTypes
	}
}

// ekFromNV returns the first candidate EK that has a certificate in the TPM's NV memory. In "auto"
// mode, it skips unreadable certificates as long as no EK is recorded. Once an EK is recorded,
// switching to a different EK would change the host's identity.
func (p *Prover) ekFromNV(ctx context.Context) (*endorsementKey, error) {
	ek, readErrs, err := p.firstCertifiedEK(ctx, p.candidateEKTypes())
	switch {
	case err != nil:
		return nil, err
	case ek == nil && len(readErrs) == 0:
		return nil, p.noCertificateError()
	case ek == nil:
		return nil, &errhint.Error{Err: errors.Join(readErrs...), Hint: p.unreadableEKHint(ctx, readErrs)}
	case len(readErrs) > 0 && p.config.Log != nil:
		p.config.Log.Warn("using another endorsement key, because a certificate in the TPM cannot be read", "ek", ek.keyType.name, "cause", errors.Join(readErrs...))
	}
	return ek, nil
}

// firstCertifiedEK returns the first EK among types that has a readable certificate, or nil if
// there is no such EK. It also returns the errors for the unreadable certificates that it skipped.
func (p *Prover) firstCertifiedEK(ctx context.Context, types []ekType) (ek *endorsementKey, readErrs []error, err error) {
	for _, keyType := range types {
		ek, err := p.readEKCertificate(ctx, keyType)
		switch {
		case err == nil:
			return ek, readErrs, nil
		case errors.Is(err, tpm.ErrNoCertificate):
		case !mayBeKeyProblem(ctx, err): // give up if the TPM is unavailable or ctx is done
			return nil, nil, err
		default:
			readErrs = append(readErrs, err)
		}
	}
	return nil, readErrs, nil
}

func (p *Prover) readEKCertificate(ctx context.Context, keyType ekType) (*endorsementKey, error) {
	der, err := p.tpm.ReadCertificate(ctx, keyType.nvIndex)
	var ek *endorsementKey
	if err == nil {
		ek, err = parseEndorsementKey(der, ekSourceNV)
	}
	if err == nil && ek.keyType.name != keyType.name {
		err = fmt.Errorf("it is for a %s key", ek.keyType.name)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s EK certificate: %w", keyType.name, err)
	}
	return ek, nil
}

// unreadableEKHint returns a hint that suggests a different configuration when the selected EK's
// certificate cannot be read. It returns "" unless the TPM is known to have a certificate.
func (p *Prover) unreadableEKHint(ctx context.Context, readErrs []error) string {
	if alternative, _, err := p.firstCertifiedEK(ctx, ekTypes); err == nil && alternative != nil {
		return fmt.Sprintf("set ek = %q in [tpm], because this TPM also has a certificate for that endorsement key", alternative.keyType.name)
	}
	hasIndex := slices.ContainsFunc(readErrs, func(err error) bool { return !errors.Is(err, tpm.ErrIndexLookup) })
	if !hasIndex {
		return ""
	}
	return `set ek_certificate = "none" in [tpm]. OpenBao then accepts this host only if an operator lists its TPM ID with allow_uncertified_ek`
}

func (p *Prover) noCertificateError() error {
	switch {
	case !p.config.isAutoEK():
		return fmt.Errorf("find %s EK certificate: %w", p.config.EK, tpm.ErrNoCertificate)
	case p.recordedEKType != nil:
		return fmt.Errorf("find %s EK certificate, which this host used before: %w (to use another key, set ek in [tpm])",
			p.recordedEKType.name, tpm.ErrNoCertificate)
	default:
		return fmt.Errorf("find EK certificate: %w", tpm.ErrNoCertificate)
	}
}

// ekFromConfig returns the EK in the configured certificate, after checking that the TPM has that
// key.
func (p *Prover) ekFromConfig(ctx context.Context) (*endorsementKey, error) {
	ek, err := parseEndorsementKey(p.config.EKCertificate, ekSourceFile)
	if err != nil {
		return nil, err
	}
	if err := p.tpm.WithPrimary(ctx, ek.primary(), func(tpm.Key) error { return nil }); err != nil {
		return nil, fmt.Errorf("find endorsement key of the certificate: %w", err)
	}
	return ek, nil
}

// uncertifiedEK returns an EK without a certificate. It uses the first candidate EK type, and
// creates the key if the TPM does not have it yet.
func (p *Prover) uncertifiedEK(ctx context.Context) (ek *endorsementKey, err error) {
	keyType := p.candidateEKTypes()[0]
	parse := func(public []byte) (*endorsementKey, error) {
		parsed, err := parseEKPublicArea(public)
		if err == nil && parsed.keyType.name != keyType.name {
			err = fmt.Errorf("a %s key", parsed.keyType.name)
		}
		return parsed, err
	}
	err = p.tpm.WithPrimary(ctx, tpm.Primary{Template: keyType.template(), Handle: keyType.handle, Cache: true, Validate: func(public []byte) error {
		_, err := parse(public)
		return err
	}}, func(key tpm.Key) (err error) {
		ek, err = parse(key.Public())
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("create %s endorsement key: %w", keyType.name, err)
	}
	return ek, nil
}

// parseEKPublicArea parses a TPMT_PUBLIC as an EK. It fails unless the public area matches one of
// the standard EK templates exactly.
func parseEKPublicArea(public []byte) (*endorsementKey, error) {
	parsed, err := tpm2.Unmarshal[tpm2.TPMTPublic](public)
	if err != nil {
		return nil, err
	}
	key, err := tpm2.Pub(*parsed)
	if err != nil {
		return nil, err
	}
	ek, err := newEndorsementKey(key)
	if err != nil {
		return nil, err
	}
	if !bytes.Equal(tpm2.Marshal(ek.public), public) { // Marshal is safe: the template is not external input
		return nil, errors.New("does not match a standard template")
	}
	return ek, nil
}
