// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"context"
	"encoding/base64"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/shared/loginkey"
)

// Identity holds a host's claims about its TPM. The claims are unverified until the host logs in.
type Identity struct {
	TPM           attest.TPMID `json:"tpm_id"`
	Manufacturer  string       `json:"manufacturer"`
	EKPublic      []byte       `json:"ek_public"`        // DER-encoded SubjectPublicKeyInfo
	EKCertificate []byte       `json:"ek_certificate"`   // DER; nil if the host has no EK certificate
	Intermediates [][]byte     `json:"ek_intermediates"` // DER-encoded intermediate CAs

	// CertificateMissing is true if the TPM stores no EK certificate and agent.toml does not set
	// ek_certificate yet. The host cannot log in until [Client.SetEKCertificate] is called.
	CertificateMissing bool `json:"certificate_missing"`

	// LoginKey is empty if the host has none yet.
	LoginKey         loginkey.Public `json:"login_key"`
	LoginKeyVolatile bool            `json:"login_key_volatile"` // whether a reboot may delete the key
	ResetCount       uint32          `json:"reset_count"`
}

// Uncertified reports whether the host has an EK but no certificate for it.
func (i *Identity) Uncertified() bool { return len(i.EKPublic) > 0 && len(i.EKCertificate) == 0 }

// SetEKCertificate configures a host to log in with the given DER certificate from now on, or with
// only its EK if der is nil. The certificate is public, so it is safe to pass as a command-line
// argument.
func (c *Client) SetEKCertificate(ctx context.Context, h *fleet.Host, der []byte) error {
	value := "none"
	if der != nil {
		value = base64.StdEncoding.EncodeToString(der)
	}
	_, err := c.runnerFor(h).run(ctx, nil, []string{"omen-agent", "set-ek-certificate", value})
	return err
}
