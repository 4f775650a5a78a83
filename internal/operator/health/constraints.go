// SPDX-License-Identifier: Apache-2.0

package health

import (
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/issuer"
)

// checkConstraints reports a default issuer whose certificates hosts reject because of a constraint in
// its chain. OpenBao issues such certificates without an error.
func (c *checker) checkConstraints(signer *openbao.CA, hosts []*host) {
	hostsByUsage := map[issuer.Usage][]*host{}
	for _, h := range hosts {
		for _, cert := range h.Certificates {
			if role := cert.PKIRole; role.Mount == signer.Mount {
				usage := openbao.UsageOf(role.Server, role.Client)
				hostsByUsage[usage] = append(hostsByUsage[usage], h)
			}
		}
	}
	if len(hostsByUsage) == 0 {
		hostsByUsage[c.expectedUsage(signer.Mount)] = nil
	}
	for _, usage := range []issuer.Usage{issuer.ServerAuth, issuer.ClientAuth, issuer.BothAuth} {
		affected, isUsed := hostsByUsage[usage]
		if !isUsed {
			continue
		}
		if reason := openbao.ExplainRejection(signer.Chain, usage); reason != "" {
			c.addGlobalFinding(Problem, StepSign, affected, "Hosts reject certificates from the default issuer of %s, because %s.", signer.Mount, reason).
				withCAAdvice(signer.Mount)
		}
	}
}

// expectedUsage returns the usage to check for a mount from which no host has a certificate yet.
func (c *checker) expectedUsage(mount string) issuer.Usage {
	if mount == c.current.PKI.Path {
		return issuer.ServerAuth
	}
	return issuer.BothAuth
}
