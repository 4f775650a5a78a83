// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"context"
	"encoding/base64"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/fleet"
)

// Identity is what a machine claims about its TPM. Only a login proves it.
type Identity struct {
	TPM           attest.TPMID `json:"tpm_id"`
	Manufacturer  string       `json:"manufacturer"`
	EKPublic      []byte       `json:"ek_public"`        // DER SubjectPublicKeyInfo
	EKCertificate []byte       `json:"ek_certificate"`   // DER; nil if the machine has none
	Intermediates [][]byte     `json:"ek_intermediates"` // DER

	// CertificateMissing means that the TPM stores no EK certificate, and that agent.toml has no
	// ek_certificate yet. The machine cannot log in before [Operator.SetEKCertificate].
	CertificateMissing bool `json:"certificate_missing"`
}

// Uncertified reports whether the machine has an endorsement key without a certificate.
func (i *Identity) Uncertified() bool { return len(i.EKPublic) > 0 && len(i.EKCertificate) == 0 }

// SetEKCertificate configures a machine to log in with this DER certificate from now on, or with
// its bare endorsement key if der is nil. The certificate is public, so it can be an argument.
func (o *Operator) SetEKCertificate(ctx context.Context, h *fleet.Host, der []byte) error {
	value := "none"
	if der != nil {
		value = base64.StdEncoding.EncodeToString(der)
	}
	_, err := o.runnerFor(h).run(ctx, nil, []string{"omen-agent", "set-ek-certificate", value})
	return err
}
