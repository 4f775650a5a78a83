// SPDX-License-Identifier: Apache-2.0

package host

import (
	"context"
	"errors"
	"fmt"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/tpm"
)

// Identity is what an operator needs to enrol this host, as the TPM says it
// now. Nothing of it is proven: a login proves it.
type Identity struct {
	TPMID         attest.TPMID
	EK            string   // rsa2048, p256 or p384
	EKPublic      []byte   // DER SubjectPublicKeyInfo
	EKCertificate []byte   // DER; nil where no certificate vouches for the key
	Intermediates [][]byte // DER, as the configuration brings them and the TPM keeps them
	AKPublic      []byte   // TPMT_PUBLIC
	AKName        []byte   // TPM 2.0 part 1, section 16
	AKPersistent  bool     // false: made anew for every login

	Manufacturer, Vendor, Firmware string
	ResetCount, RestartCount       uint32

	Selection attest.Selection
	PCRs      [][]byte // values in the order of Selection.PCRs; nil where the TPM does not have the bank
	PCRDigest []byte   // what a quote over Selection says: SHA-256 over the values
}

// Identity asks the TPM itself, whatever is on record, and changes nothing. It
// makes sure that the endorsement key in the TPM is the one of its certificate.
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
	identity.TPMID, identity.EK, identity.EKPublic = ek.id, ek.keyType.name, ek.spki
	p.readChain(ctx, ek)
	identity.EKCertificate, identity.Intermediates = ek.certificate, p.intermediates(ek)
	if err := p.tpm.WithPrimary(ctx, ek.primary(), func(tpm.Key) error { return nil }); err != nil {
		return fmt.Errorf("find endorsement key: %w", err)
	}
	return nil
}

func (p *Prover) readAK(ctx context.Context, identity *Identity) error {
	return p.inspectAK(ctx, func(ak *attest.AK, persistent bool) {
		identity.AKPublic, identity.AKName, identity.AKPersistent = ak.Public(), ak.Name(), persistent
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

// AKName asks the TPM itself for the Name of its attestation key, by which one TPM is
// told from another, and changes nothing.
func (p *Prover) AKName(ctx context.Context) (name []byte, err error) {
	err = p.inspectAK(ctx, func(ak *attest.AK, _ bool) { name = ak.Name() })
	return name, err
}

func (p *Prover) readProperties(ctx context.Context, identity *Identity) error {
	properties, err := p.tpm.Properties(ctx)
	if err != nil {
		return err
	}
	identity.Manufacturer, identity.Vendor = properties.Manufacturer, properties.Vendor
	identity.Firmware = properties.Firmware
	identity.ResetCount, identity.RestartCount = properties.ResetCount, properties.RestartCount
	return nil
}

func (p *Prover) readPCRs(ctx context.Context, identity *Identity) (err error) {
	identity.PCRs, identity.PCRDigest, err = p.readPCRValues(ctx, identity.Selection)
	if errors.As(err, new(*NoBankError)) {
		return nil
	}
	return err
}
