// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"

	"funlab.casa/omen/internal/util/termsafe"
)

func checkPKINames(ctx context.Context, p *exam) []Result {
	return eachOf(p.issuances(ctx), noCertificate, func(i issuance) []Result {
		switch said, _ := p.try(ctx, i.path, i.role); {
		case i.unnamed != nil || said != allowed:
			return notApplicable("%s: see pki-role", i)
		case i.unread != nil:
			return warning(i.String(), p.Hint(i.unread), "cannot tell which names it issues: %v", i.unread)
		}
		return i.judge()
	})
}

// judge says what a role issues that is not this certificate's, and what of it is refused.
func (i issuance) judge() (results []Result) {
	own, role := i.cert.CommonName, i.allows
	for _, what := range role.Wide() {
		results = append(results, problem(i.String(), "", "it issues %s", what)...)
	}
	switch {
	case !role.Template && !role.Signs(own):
		return append(results, problem(i.String(), termsafe.Command("bao", "patch", i.stored(), "allow_bare_domains=true", "cn_validations=hostname")+", with the name in allowed_domains",
			"it refuses %s, the certificate's own name: no renewal succeeds", own)...)
	case !role.UsesSAN:
		return append(results, warning(i.String(), termsafe.Command("bao", "patch", i.stored(), "use_csr_sans=true"),
			"it ignores the names in a request")...)
	case len(results) == 0:
		return ok(i.String(), "refuses names and addresses of other hosts")
	}
	return results
}
