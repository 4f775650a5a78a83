// SPDX-License-Identifier: Apache-2.0

package autounseal

import (
	"context"
	"crypto/x509"
	"slices"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/pemutil"
)

// CheckListener returns an error if auto-unseal would refuse to send the stored key shares to
// OpenBao's listener, or has the wrong number of them. It checks the listener as it is now,
// and also as it would be after switching
// to each of the published CAs. It uses neither the TPM nor the shares.
func (m Machine) CheckListener(ctx context.Context, published []*x509.Certificate) error {
	file, err := m.readSharesFile()
	if err != nil {
		return err
	}
	status, err := file.fetchStatus(ctx)
	if err != nil {
		return errhint.Errorf("set BAO_CACERT to the listener's CA, then run: "+m.setupCommand(), "%w", err)
	}
	if status.Threshold != len(file.Shares) {
		return errhint.Errorf("store the current key shares: "+m.setupCommand(), "it has %d key shares, but OpenBao needs %d", len(file.Shares), status.Threshold)
	}
	trusted, _ := pemutil.ParseCertificates([]byte(file.CA)) // already known to be valid: the connection above used them
	for _, ca := range published {
		if !slices.ContainsFunc(trusted, ca.Equal) {
			return errhint.Errorf("unless you are withdrawing that CA, put all of the listener's CAs into BAO_CACERT, then run: "+m.setupCommand(),
				"auto-unseal does not trust the published listener CA %q", ca.Subject.CommonName)
		}
	}
	return nil
}
