// SPDX-License-Identifier: Apache-2.0

package host

import (
	"context"
	"errors"
	"fmt"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/tpm"
)

// Identity holds the data that an operator needs to enrol this host, as currently reported by the
// TPM. The values are unverified; only a login proves the TPM's identity.
type Identity struct {
	TPMID         attest.TPMID
	EK            string   // key type: rsa2048, p256 or p384
	EKPublic      []byte   // DER SubjectPublicKeyInfo
	EKCertificate []byte   // DER; nil if the EK is uncertified
	Intermediates [][]byte // DER, from the configuration and from the TPM
	AKPublic      []byte   // TPMT_PUBLIC
	AKName        []byte   // TPM Name (TPM 2.0 part 1, section 16)
	AKPersistent  bool     // false if the AK is recreated for every login

	Manufacturer, Vendor, Firmware string
	ResetCount, RestartCount       uint32

	Selection attest.Selection
	// PCRs holds the PCR values in the order of Selection.PCRs. It is nil if the TPM lacks the
	// bank.
	PCRs [][]byte
	// PCRDigest is the SHA-256 of the PCR values. A quote over Selection would contain the same
	// digest.
	PCRDigest []byte
}

// Identity reads the host's identity from the TPM instead of from the cached keys, and changes
// nothing in the TPM or on disk. It checks that the EK in the TPM matches the EK certificate, except
// as described for [Config.DeferEK].
func (p *Prover) Identity(ctx context.Context, selection attest.Selection) (*Identity, error) {
	if err := selection.Check(); err != nil {
		return nil, fmt.Errorf("check PCR selection: %w", err)
	}
	identity := &Identity{Selection: selection}
	for _, read := range []func(context.Context, *Identity) error{p.readEK, p.readAK, p.readProperties, p.readPCRs} {
		if err := read(ctx, identity); err != nil {
			return nil, err
		}
	}
	return identity, nil
}

func (p *Prover) readEK(ctx context.Context, identity *Identity) error {
	ek, err := p.findEK(ctx)
	if err != nil {
		return err
	}
	identity.TPMID = ek.id
	identity.EK = ek.keyType.name
	identity.EKPublic = ek.spki
	p.readChain(ctx, ek)
	identity.EKCertificate = ek.certificate
	identity.Intermediates = p.intermediates(ek)
	if p.config.DeferEK {
		return nil
	}
	if err := p.tpm.WithPrimary(ctx, ek.primary(), func(tpm.Key) error { return nil }); err != nil {
		return fmt.Errorf("find endorsement key: %w", err)
	}
	return nil
}

func (p *Prover) readAK(ctx context.Context, identity *Identity) error {
	return p.inspectAK(ctx, func(ak *attest.AK, persistent bool) {
		identity.AKPublic = ak.Public()
		identity.AKName = ak.Name()
		identity.AKPersistent = persistent
	})
}

func (p *Prover) inspectAK(ctx context.Context, fn func(ak *attest.AK, persistent bool)) error {
	err := p.tpm.WithPrimary(ctx, akPrimary(), func(key tpm.Key) error {
		ak, err := attest.ParseAK(key.Public())
		if err == nil {
			fn(ak, key.Persistent())
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("find attestation key: %w", err)
	}
	return nil
}

// AKName reads the Name of the AK from the TPM, and changes nothing. The Name distinguishes one TPM
// from another.
func (p *Prover) AKName(ctx context.Context) (name []byte, err error) {
	err = p.inspectAK(ctx, func(ak *attest.AK, _ bool) { name = ak.Name() })
	return name, err
}

func (p *Prover) readProperties(ctx context.Context, identity *Identity) error {
	properties, err := p.tpm.Properties(ctx)
	if err != nil {
		return err
	}
	identity.Manufacturer = properties.Manufacturer
	identity.Vendor = properties.Vendor
	identity.Firmware = properties.Firmware
	identity.ResetCount = properties.ResetCount
	identity.RestartCount = properties.RestartCount
	return nil
}

func (p *Prover) readPCRs(ctx context.Context, identity *Identity) (err error) {
	identity.PCRs, identity.PCRDigest, err = p.readPCRValues(ctx, identity.Selection)
	if errors.As(err, new(*NoBankError)) {
		return nil
	}
	return err
}
