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

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/internal/util/errhint"
)

// An requestEK is what its certificate says or, without one, what the TPM
// says.
type requestEK struct {
	keyType     *ekType
	source      ekSource
	certificate []byte   // DER; nil where nobody certified the key
	chain       [][]byte // DER; authorities above it that the TPM keeps, the nearest first
	spki        []byte   // DER SubjectPublicKeyInfo
	id          attest.TPMID
	public      tpm2.TPMTPublic
}

// ekSource is where the word for an endorsement key comes from.
type ekSource string

const (
	sourceNV   ekSource = ""     // a certificate in the TPM's NV storage
	sourceFile ekSource = "file" // a certificate that the vendor delivered elsewhere
	sourceNone ekSource = "none" // no certificate
)

// parseEndorsementKey reads a certificate for what it says of the key. Whether
// it is to be believed is the server's business.
func parseEndorsementKey(der []byte, source ekSource) (*requestEK, error) {
	key, err := certificatePublicKey(der)
	if err != nil {
		return nil, fmt.Errorf("parse EK certificate: %w", err)
	}
	ek, err := newEndorsementKey(key)
	if err != nil {
		return nil, fmt.Errorf("use EK certificate: %w", err)
	}
	ek.source, ek.certificate = source, der
	return ek, nil
}

// certificatePublicKey is the key in a certificate, whatever else is there.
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

// newEndorsementKey is the key without a certificate.
func newEndorsementKey(key crypto.PublicKey) (*requestEK, error) {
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
	return &requestEK{keyType: ekTypeOf(key), source: sourceNone, spki: spki, id: id, public: *public}, nil
}

// ErrAnotherKey says that the TPM makes another endorsement key than the one of
// the certificate: that of another TPM, or of this one before it was replaced.
var ErrAnotherKey = errors.New("the endorsement key in the TPM does not match its certificate")

// primary says how the TPM finds or makes the key.
func (ek *requestEK) primary() tpm.Primary {
	want := tpm2.Marshal(ek.public) // built by us from a template, not received
	return tpm.Primary{Template: ek.keyType.template(), Handle: ek.keyType.handle, Keep: true, Accept: func(public []byte) error {
		if !bytes.Equal(public, want) {
			return ErrAnotherKey
		}
		return nil
	}}
}

// findEK finds the key that the configuration says, as the TPM says it
// now.
func (p *Prover) findEK(ctx context.Context) (*requestEK, error) {
	switch p.config.ekSource() {
	case sourceNone:
		return p.uncertifiedEK(ctx)
	case sourceFile:
		return p.ekFromConfig(ctx)
	default:
		return p.ekFromNV(ctx)
	}
}

// candidateEKTypes are the classes to look at: the configured one, the one on record,
// or all.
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

// ekFromNV reads the certificate of the first candidate that has one in the TPM. "auto" passes
// over certificates that cannot be read, but only until this host has an endorsement key on
// record: another key makes it another host.
func (p *Prover) ekFromNV(ctx context.Context) (*requestEK, error) {
	ek, unreadable, err := p.firstCertifiedEK(ctx, p.candidateEKTypes())
	switch {
	case err != nil:
		return nil, err
	case ek == nil && len(unreadable) == 0:
		return nil, p.noCertificateError()
	case ek == nil:
		return nil, &errhint.Error{Err: errors.Join(unreadable...), Hint: p.unreadableEKHint(ctx)}
	case len(unreadable) > 0 && p.config.Log != nil:
		p.config.Log.Warn("using another endorsement key: a certificate in the TPM cannot be read", "ek", ek.keyType.name, "cause", errors.Join(unreadable...))
	}
	return ek, nil
}

// firstCertifiedEK gives the first endorsement key of these classes that has a certificate, nil if
// none has, and why those before it cannot be read.
func (p *Prover) firstCertifiedEK(ctx context.Context, types []ekType) (ek *requestEK, unreadable []error, err error) {
	for _, keyType := range types {
		ek, err := p.readEKCertificate(ctx, keyType)
		switch {
		case err == nil:
			return ek, unreadable, nil
		case errors.Is(err, tpm.ErrNoCertificate):
		case !mayBeKeyProblem(ctx, err): // the TPM does not serve now
			return nil, nil, err
		default:
			unreadable = append(unreadable, err)
		}
	}
	return nil, unreadable, nil
}

func (p *Prover) readEKCertificate(ctx context.Context, keyType ekType) (*requestEK, error) {
	der, err := p.tpm.ReadCertificate(ctx, keyType.nvIndex)
	var ek *requestEK
	if err == nil {
		ek, err = parseEndorsementKey(der, sourceNV)
	}
	if err == nil && ek.keyType.name != keyType.name {
		err = fmt.Errorf("it is for a %s key", ek.keyType.name)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s EK certificate: %w", keyType.name, err)
	}
	return ek, nil
}

// unreadableEKHint says what to configure where the certificate of the chosen key cannot be read.
func (p *Prover) unreadableEKHint(ctx context.Context) string {
	if alternative, _, err := p.firstCertifiedEK(ctx, ekTypes); err == nil && alternative != nil {
		return fmt.Sprintf("set ek = %q in [tpm]: this TPM has a certificate of that endorsement key, too", alternative.keyType.name)
	}
	return `set ek_certificate = "none" in [tpm]; OpenBao then accepts this host only if an operator lists its TPM ID with allow_uncertified_ek`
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

// ekFromConfig is the key of the certificate that the configuration brings, if the
// TPM has it.
func (p *Prover) ekFromConfig(ctx context.Context) (*requestEK, error) {
	ek, err := parseEndorsementKey(p.config.EKCertificate, sourceFile)
	if err != nil {
		return nil, err
	}
	if err := p.tpm.WithPrimary(ctx, ek.primary(), func(tpm.Key) error { return nil }); err != nil {
		return nil, fmt.Errorf("find endorsement key of the certificate: %w", err)
	}
	return ek, nil
}

// uncertifiedEK has the TPM make the key of the first candidate's template.
func (p *Prover) uncertifiedEK(ctx context.Context) (ek *requestEK, err error) {
	keyType := p.candidateEKTypes()[0]
	parse := func(public []byte) (*requestEK, error) {
		parsed, err := parseEKPublicArea(public)
		if err == nil && parsed.keyType.name != keyType.name {
			err = fmt.Errorf("a %s key", parsed.keyType.name)
		}
		return parsed, err
	}
	err = p.tpm.WithPrimary(ctx, tpm.Primary{Template: keyType.template(), Handle: keyType.handle, Keep: true, Accept: func(public []byte) error {
		_, err := parse(public)
		return err
	}}, func(key tpm.Key) (err error) {
		ek, err = parse(key.Public())
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("make %s endorsement key: %w", keyType.name, err)
	}
	return ek, nil
}

// parseEKPublicArea takes the public area (TPMT_PUBLIC) of a key in the TPM for an
// endorsement key, if it is exactly one of the standard templates.
func parseEKPublicArea(public []byte) (*requestEK, error) {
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
	if !bytes.Equal(tpm2.Marshal(ek.public), public) { // built by us from a template
		return nil, errors.New("is not of a standard template")
	}
	return ek, nil
}
