// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"encoding/hex"
	"fmt"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/sleep"
)

// standbyLag is the time that a standby gets to receive a new CRL from the active node.
const standbyLag = 2 * time.Second

// checkPublished looks for a mount's revoked certificates on its CRLs. OpenBao reports a successful
// rebuild even if CRLs are disabled, or if the issuer may not sign them.
func (r *Revocation) checkPublished(bao *openbao.Client, mount string) {
	missing := missingFromCRLs(bao, mount, r.Revoked)
	if len(missing) > 0 && bao.Err() == nil {
		// A standby may have served the previous CRL. After a cancellation, the second read fails.
		sleep.For(bao.Context(), standbyLag)
		missing = missingFromCRLs(bao, mount, missing)
	}
	if err := bao.Err(); err != nil {
		r.Unchecked = append(r.Unchecked, fmt.Sprintf("whether the CRL of %s lists the revoked certificates: %v", mount, err))
		return
	}
	r.Unpublished = append(r.Unpublished, missing...)
}

// missingFromCRLs returns the certificates that come from mount, and are on none of its CRLs.
func missingFromCRLs(bao *openbao.Client, mount string, certificates []openbao.IssuedCertificate) []openbao.IssuedCertificate {
	isListed := map[string]bool{}
	for _, ca := range bao.CAs(mount) {
		if ca.KeyID == "" {
			continue
		}
		if crl := bao.CRL(ca); crl != nil {
			for _, entry := range crl.RevokedCertificateEntries {
				isListed[hex.EncodeToString(entry.SerialNumber.Bytes())] = true
			}
		}
	}
	return lists.Filter(certificates, func(c openbao.IssuedCertificate) bool {
		return c.Mount == mount && !isListed[strings.ReplaceAll(c.Serial, ":", "")]
	})
}
