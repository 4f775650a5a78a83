// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"encoding/hex"
	"strconv"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/loginkey"
)

// Identity holds the information that an operator needs to enrol this host. The TPM reports these
// values about itself, and only a login proves them.
type Identity struct {
	TPMID         attest.TPMID      `json:"tpm_id"`
	EK            string            `json:"ek"`
	Certified     bool              `json:"certified"`
	EKPublic      []byte            `json:"ek_public"`                  // DER-encoded SubjectPublicKeyInfo
	EKCertificate []byte            `json:"ek_certificate,omitempty"`   // DER-encoded
	Intermediates [][]byte          `json:"ek_intermediates,omitempty"` // DER-encoded CAs sent with the EK certificate
	AKName        string            `json:"ak_name"`                    // hex-encoded
	AKPersistent  bool              `json:"ak_persistent"`
	Manufacturer  string            `json:"manufacturer"`
	Vendor        string            `json:"vendor"`
	Firmware      string            `json:"firmware"`
	ResetCount    uint32            `json:"reset_count"`
	RestartCount  uint32            `json:"restart_count"`
	PCRSelection  attest.Selection  `json:"pcr_selection"`
	PCRs          map[string]string `json:"pcrs"`                 // hex values keyed by PCR index
	PCRDigest     string            `json:"pcr_digest,omitempty"` // empty if the TPM lacks the PCR bank
	Unmeasured    string            `json:"unmeasured,omitempty"` // why the PCRs hold no boot measurements, followed by a hint

	// CertificateMissing is set if the TPM stores no EK certificate and agent.toml does not set
	// ek_certificate. The host cannot log in until ek_certificate is set.
	CertificateMissing bool `json:"certificate_missing,omitempty"`

	// "omen-agent identity" sets these fields if the host has a usable login key.
	LoginKey         loginkey.Public `json:"login_key,omitempty"`
	LoginKeyVolatile bool            `json:"login_key_volatile,omitempty"` // whether a reboot may delete the key
}

// Identify returns the TPM's identity and the values of the given PCRs. It does not contact
// OpenBao, and changes nothing. It takes the TPM ID from an EK certificate in the TPM without creating
// the EK, so only the first login and the doctor notice a certificate for another key.
func Identify(ctx context.Context, c *config.TPM, pcrs attest.Selection) (identity *Identity, err error) {
	if err = pcrs.Check(); err != nil {
		return nil, &config.Error{File: "--pcrs", Err: err, Hint: "list PCR numbers from 0 to 23, in ascending order"}
	}
	read := func(prover *host.Prover) (*host.Identity, error) { return prover.Identity(ctx, pcrs) }
	info, err := queryTPM(ctx, c, read)
	certMissing := LacksEKCertificate(ctx, c, err)
	if certMissing {
		info, err = queryTPM(ctx, WithoutEKCertificate(*c), read)
	}
	if err != nil {
		return nil, err
	}
	identity = newIdentity(info)
	identity.CertificateMissing = certMissing
	return identity, nil
}

// PCRBanks returns the names of the TPM's active PCR banks, such as "sha1" and "sha256".
func PCRBanks(ctx context.Context, c *config.TPM) ([]string, error) {
	info, err := queryTPM(ctx, c, func(prover *host.Prover) (*host.Condition, error) { return prover.Condition(ctx) })
	return cmp.Or(info, new(host.Condition)).Banks, err
}

// queryTPM opens the TPM and calls query, for commands that run without an Agent.
func queryTPM[T any](ctx context.Context, c *config.TPM, query func(*host.Prover) (T, error)) (result T, err error) {
	d, err := newTPMDevice(*c)
	if err != nil {
		return result, err
	}
	err = d.withProver(ctx, func(prover *host.Prover) (err error) {
		result, err = query(prover)
		return err
	})
	return result, step.Wrap(StepTPM, "", err)
}

func newIdentity(i *host.Identity) *Identity {
	d := &Identity{
		TPMID: i.TPMID, EK: i.EK, Certified: i.EKCertificate != nil, EKPublic: i.EKPublic, EKCertificate: i.EKCertificate,
		Intermediates: i.Intermediates, AKName: hex.EncodeToString(i.AKName), AKPersistent: i.AKPersistent,
		Manufacturer: i.Manufacturer, Vendor: i.Vendor, Firmware: i.Firmware,
		ResetCount: i.ResetCount, RestartCount: i.RestartCount,
		PCRSelection: i.Selection, PCRs: map[string]string{}, PCRDigest: hex.EncodeToString(i.PCRDigest),
	}
	for n, value := range i.PCRs {
		d.PCRs[strconv.Itoa(i.Selection.PCRs[n])] = hex.EncodeToString(value)
	}
	if reason, hint := i.Selection.Unmeasured(i.PCRs); reason != "" {
		d.Unmeasured = reason + "; " + hint
	}
	return d
}
