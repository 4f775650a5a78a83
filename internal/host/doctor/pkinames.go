// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
)

func checkPKINames(ctx context.Context, env *checkEnv) []Result {
	return checkEach(env.issuingRoles(ctx), msgNoIssuedCertificate, func(r issuingRole) []Result {
		outcome, _ := env.trySign(ctx, r.mount, r.name)
		switch {
		case r.namesErr != nil || outcome != signAllowed:
			return notApplicable("%s: see pki-role", r)
		case r.readErr != nil:
			return warningResult(r.String(), env.Hint(r.readErr), "cannot check which names the role allows: %v", r.readErr)
		}
		return r.checkAllowedNames()
	})
}

// checkAllowedNames checks which names the PKI role allows. It reports overly broad names, a
// rejection of the certificate's own name, and a role that ignores the SANs in a CSR.
func (r issuingRole) checkAllowedNames() (results []Result) {
	commonName := r.cert.CommonName
	role := r.definition
	for _, grant := range role.BroadGrants() {
		results = append(results, problemResult(r.String(), "", "the role issues %s", grant)...)
	}
	switch {
	case !role.DomainsTemplate && !role.AllowsName(commonName):
		return append(results, problemResult(r.String(), "this host needs a role with the name in allowed_domains, allow_bare_domains=true and cn_validations=hostname",
			"the role refuses %s, the certificate's own name, so every renewal will fail", commonName)...)
	case !role.UseCSRSANs:
		return append(results, warningResult(r.String(), "this host needs a role with use_csr_sans=true",
			"the role ignores the names in a signing request")...)
	case len(results) == 0:
		return okResult(r.String(), "refuses names and addresses of other hosts")
	}
	return results
}
