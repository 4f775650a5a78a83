// SPDX-License-Identifier: Apache-2.0

package health

import (
	"cmp"
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/shared/report"
)

// combinePolicies sets host.policy for each joined host, by combining the host's own policy with the
// policies of its login role.
func (c *checker) combinePolicies() {
	if !c.isReadable(StepSign, c.hosts, "the policies of hosts", cmp.Or(c.HostPolicies.Err, c.RolePolicies.Err)) {
		return
	}
	c.policies = c.HostPolicies.Value
	for _, h := range c.hosts {
		if h.joinDoc != nil {
			own, _ := openbao.ParseRules(c.policies[h.Name]) // a policy that cannot be parsed allows nothing
			h.policy = slices.Concat(own, c.RolePolicies.Value[h.joinDoc.Role])
		}
	}
}

// checkPolicy checks that the host's policies allow every request of a renewal and of a check-in.
func (c *checker) checkPolicy(h *host) {
	if c.policies == nil {
		return
	}
	name := attest.HostPolicy(h.Name)
	if _, exists := c.policies[h.Name]; !exists && len(h.policy) == 0 {
		c.add(Problem, StepSign, h.Name, "The policy %s does not exist.", name).withCommand(runline.Apply())
		return
	}
	denied := map[Level][]string{}
	require := func(level Level, capability, path string, parameters ...string) {
		if rule := h.policy.Match(path); !rule.Allows(capability, parameters...) {
			denied[level] = append(denied[level], path)
		}
	}
	for _, reported := range h.Report.Certificates {
		if cert := h.Certificate(reported.Name); cert != nil && c.readsRole(h, cert) {
			require(Problem, "read", cert.Role)
			require(Problem, "update", strings.Replace(cert.Role, "/roles/", "/sign/", 1), "csr", "ttl", "format")
		}
	}
	// A host can renew without these permissions, but its secrets or its last report may become
	// stale.
	for _, secret := range h.Report.Secrets {
		require(Warning, "read", "kv/data/"+fleet.HostSecretPath(h.Name, secret.Name))
		require(Warning, "read", "kv/data/"+fleet.SharedSecretPath(secret.Name))
	}
	require(Warning, "update", report.Path(c.AuthPath, h.Name))

	for _, level := range []Level{Problem, Warning} {
		if paths := denied[level]; len(paths) > 0 {
			c.add(level, StepSign, h.Name, "The policy %s does not allow the host's requests to %s.", name, strings.Join(paths, ", ")).withCommand(runline.Apply())
		}
	}
}

// readsRole reports whether the host takes a certificate's names from its PKI role. That includes a
// managed role whose rule for signing was damaged.
func (c *checker) readsRole(h *host, cert *snapshot.Certificate) bool {
	return c.isManaged(h, cert) || slices.ContainsFunc(h.policy, func(r openbao.Rule) bool { return r.Path == cert.Role })
}
